package cachelog

import (
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"time"

	"github.com/peercache/peercache/internal/typed/manyerrors"
	"github.com/peercache/peercache/internal/wire"
)

// ReloadFailed logs the error of a load that no caller gets, once a minute at most. It does not wait for the logger or for
// the error's methods: its caller may be reading the answers of a peer.
func (l *Log) ReloadFailed(key string, err error) {
	l.failures.Add(1)
	if l.failureLines.Allow() {
		go l.logFailure(key, err, l.failures.Swap(0))
	}
}

func (l *Log) logFailure(key string, err error, failures int64) {
	level, attrs := slog.LevelWarn, []any{"cache", l.cfg.Cache, "err", textOf(err, key), "failures", failures}
	if stack, panicked := l.stackIn(err); panicked {
		level, attrs = slog.LevelError, append(attrs, "stack", string(stack))
	}
	l.cfg.Logger().Log(context.Background(), level, "peercache: a reload has failed, and callers keep getting the cached value: "+
		"repair the origin or the loader, which gets no values of a caller's context in a reload", attrs...)
}

// LoadsKeepFailing logs that peers load the keys of this process, once a minute at most. Their callers get no error, so nothing
// else may show the fault. Like ReloadFailed, it does not wait.
func (l *Log) LoadsKeepFailing(key string, err error) {
	if l.failingLines.Allow() {
		go func() {
			l.cfg.Logger().Warn("peercache: loads keep failing in this process, so its peers load its keys: "+
				"if their loads succeed, repair this process's access to the origin, or stop it", "cache", l.cfg.Cache, "err", textOf(err, key))
		}()
	}
}

// textOf returns the text of the error of a key, at a length that suits a log.
func textOf(err error, key string) string {
	return manyerrors.Clip(wire.ShortenIn(fmt.Sprint(err), key))
}

// stackIn returns the stack of the panic that err is or wraps.
func (l *Log) stackIn(err error) (stack []byte, panicked bool) {
	defer func() { _ = recover() }() // in a method of the user's error, on a goroutine that no caller guards
	return l.cfg.StackOfPanic(err)
}

// CheckTTL notes a TTL that the program asks for.
func (l *Log) CheckTTL(ttl time.Duration) {
	if ttl > l.cfg.MaxTTL && isFirst(&l.warnedOfTTL) {
		l.cfg.Logger().Warn("peercache: MaxTTL cuts a TTL, so the entry expires earlier: raise Options.MaxTTL, or use a shorter TTL",
			"cache", l.cfg.Cache, "ttl", ttl, "max_ttl", l.cfg.MaxTTL)
	}
}

// GotOtherKeys notes that a batch loader has returned n keys that it was not asked for. They may be personal data.
func (l *Log) GotOtherKeys(n int) {
	if isFirst(&l.warnedOfKeys) {
		l.cfg.Logger().Warn("peercache: a batch loader has returned keys that it was not asked for, and these are ignored: "+
			"if the origin spells a key in another way, such as in lower case, normalize keys before Get, Set and Remove", "cache", l.cfg.Cache, "keys", n)
	}
}

// GotValuesBesideError logs that a batch loader has returned values beside an error of its whole call, once a minute at most. If
// every key has a value, no caller gets that error. key is one of the keys with a value.
func (l *Log) GotValuesBesideError(key string, err error) {
	if l.suspectLines.Allow() {
		l.cfg.Logger().Warn("peercache: a batch loader has returned values beside an error, so they may be incomplete, "+
			"and expire within 5 seconds: return no values after a failed query, "+
			"or join the error with a KeyErrors and ctx.Err() if the values are complete",
			"cache", l.cfg.Cache, "err", textOf(err, key))
	}
}

// FunctionTimedOut notes that a function of GetOrLoad has run for LoadTimeout. Its caller gets the function's own result, which does
// not name that option.
func (l *Log) FunctionTimedOut() {
	if isFirst(&l.warnedOfTimeout) {
		l.cfg.Logger().Warn("peercache: a function of GetOrLoad has run for LoadTimeout, so its context has ended and a later result is not cached: "+
			"raise Options.LoadTimeout, unless the origin hangs", "cache", l.cfg.Cache, "load_timeout", l.cfg.LoadTimeout)
	}
}

// TookFromContext notes that the loader, or a function of GetOrLoad, has taken a value from its caller's context.
func (l *Log) TookFromContext(value any) {
	if l.warnedOfTransaction.Load() || !isTransaction(value) || !isFirst(&l.warnedOfTransaction) {
		return
	}
	text := "peercache: a loader has taken a transaction from its caller's context, and may cache rows that are rolled back: " +
		"set Options.HideContext"
	if !l.cfg.HasLoader {
		text = "peercache: a function of GetOrLoad has taken a transaction from its caller's context, and may cache rows that are rolled back: " +
			"inside a transaction, read the origin without the cache (Options.HideContext does not apply to GetOrLoad)"
	}
	l.cfg.Logger().Warn(text, "cache", l.cfg.Cache, "type", fmt.Sprintf("%T", value))
}

// isTransaction reports whether a value has the methods Commit and Rollback. No interface would do, because their signatures
// differ between database/sql, pgx and GORM. The names must be constants: see TestLinkerRemovesUnusedMethods.
func isTransaction(value any) bool {
	t := reflect.TypeOf(value)
	if _, ok := t.MethodByName("Rollback"); !ok {
		return false
	}
	_, ok := t.MethodByName("Commit")
	return ok
}
