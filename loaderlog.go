package peercache

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/wire"
)

// A loaderLog logs what goes wrong with a cache's loader without any caller getting an error. A mistake in the program is
// logged once for each cache, because it recurs with each load. It implements [engine.LoaderLog].
type loaderLog struct {
	cache  string
	node   *Node // nil in a cache without one
	maxTTL time.Duration

	warnedOfTransaction, warnedOfTTL, warnedOfKeys atomic.Bool

	failures     atomic.Int64 // of reloads, since the last line about them
	failureLines clock.Limiter
}

// loggerOf returns the logger of a cache's node, which may be nil. Do not keep the result: a program may set the default
// logger after it has created its caches.
func loggerOf(n *Node) *slog.Logger {
	if n == nil {
		return slog.Default()
	}
	return n.logger
}

// ReloadFailed logs the error of a load that no caller gets, once a minute at most. It does not wait for the logger or for
// the error's methods: its caller may be reading the answers of a peer.
func (l *loaderLog) ReloadFailed(key string, err error) {
	if l.failures.Add(1); l.failureLines.Allow() {
		go l.logFailure(key, err, l.failures.Swap(0))
	}
}

func (l *loaderLog) logFailure(key string, err error, failures int64) {
	level, attrs := slog.LevelWarn, []any{"cache", l.cache, "err", clip(wire.ShortenIn(fmt.Sprint(err), key), wire.MaxText), "failures", failures}
	if panicked := panicIn(err); panicked != nil {
		level, attrs = slog.LevelError, append(attrs, "stack", string(panicked.Stack))
	}
	loggerOf(l.node).Log(context.Background(), level, "peercache: a reload has failed, and callers keep getting the cached value: "+
		"repair the origin or the loader, which gets no values of a caller's context in a reload", attrs...)
}

// panicIn returns the PanicError in the tree of err, or nil.
func panicIn(err error) (panicked *PanicError) {
	defer func() { _ = recover() }() // in a method of the user's error, on a goroutine that no caller guards
	panicked, _ = errors.AsType[*PanicError](err)
	return panicked
}

// checkTTL notes a TTL that the program asks for.
func (l *loaderLog) checkTTL(ttl time.Duration) {
	if ttl > l.maxTTL && isFirst(&l.warnedOfTTL) {
		loggerOf(l.node).Warn("peercache: MaxTTL cuts a TTL, so the entry expires earlier: raise Options.MaxTTL, or use a shorter TTL",
			"cache", l.cache, "ttl", ttl, "max_ttl", l.maxTTL)
	}
}

// gotOtherKeys notes that a batch loader has returned n keys that it was not asked for. They may be personal data.
func (l *loaderLog) gotOtherKeys(n int) {
	if isFirst(&l.warnedOfKeys) {
		loggerOf(l.node).Warn("peercache: a batch loader has returned keys that it was not asked for, and these are ignored: "+
			"if the origin spells a key in another way, such as in lower case, normalize keys before Get, Set and Remove", "cache", l.cache, "keys", n)
	}
}

// TookFromContext notes that the loader has taken a value from its caller's context.
func (l *loaderLog) TookFromContext(value any) {
	if !l.warnedOfTransaction.Load() && isTransaction(value) && isFirst(&l.warnedOfTransaction) {
		loggerOf(l.node).Warn("peercache: a loader has taken a transaction from its caller's context, and may cache rows that are rolled back: "+
			"set Options.HideContext", "cache", l.cache, "type", fmt.Sprintf("%T", value))
	}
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

// isFirst sets a flag, and reports whether it was not set. It writes only once, so that loads do not compete for the flag.
func isFirst(warned *atomic.Bool) bool { return !warned.Load() && !warned.Swap(true) }
