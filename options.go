package peercache

import (
	"cmp"
	"fmt"
	"log/slog"
	"math"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/verify"
)

// Options configures a cache. A nil *Options, and the zero value of each field, mean the defaults. [New] copies the
// struct.
//
// Most services set only Node, NotFound, NotFoundTTL and HideContext. The manual [lists all options by need].
//
// All processes must give a cache the same Codec, and should give it the same other options. The other options may
// differ for a while, as during a deploy: each process applies its own limits to what it holds.
//
// [lists all options by need]: https://github.com/peercache/peercache/blob/main/docs/usage.md#options
type Options struct {
	// Node shares the cache with the other processes of the node's cluster. Default nil: the cache serves only this
	// process, and logs its warnings to slog.Default().
	Node *Node

	// MaxBytes limits the memory of this cache in this process. Set it in a service with one cache; with several, set
	// [NodeOptions].MaxBytes instead. Default 64 MiB, or only the node's limit if the node has one. With a negative
	// number, the cache stores nothing.
	//
	// The limit holds at every moment. It counts keys, values and bookkeeping, and a Go value counts with all the heap
	// that it keeps alive. If the node has a limit too, the cache stays within both. The garbage collector needs room
	// beyond the limit: NodeOptions.MaxBytes says how much.
	//
	// A value that alone is larger than the limit is returned and not cached, and the first one causes a warning in the log.
	MaxBytes int64

	// MaxTTL is the longest TTL of any entry. Raise it if values should live longer than an hour. Default 1 hour, also
	// if negative.
	//
	// A longer TTL from a loader or from Set is shortened to MaxTTL, and the first time that causes a warning in the
	// log. A TTL of 0 also means MaxTTL: see [TTLUntil] for a TTL that is computed. MaxTTL does not limit StaleFor, so a
	// value can be served for MaxTTL plus StaleFor.
	MaxTTL time.Duration

	// NotFound lists your own errors that mean "this key has no value". Set it to use a function of your repository as
	// the loader, without translating its errors to [ErrNotFound]. Default none: only ErrNotFound has that meaning.
	//
	//	NotFound: []error{sql.ErrNoRows}
	//
	// If the loader's error is or wraps one of them, the cache treats it like ErrNotFound: the load does not count as
	// failed, the answer is cached for NotFoundTTL, and GetMany leaves the key out. Get and Lookup return the listed
	// error itself in every process, so == works. That error does not match ErrNotFound, so callers must test for it. If
	// the loader returns ErrNotFound, or a batch loader leaves a key out, callers still get ErrNotFound.
	//
	// As in Errors, an element is a sentinel error or an [ErrorType]. It need not be listed in Errors too. For an
	// ErrorType, Get returns the loader's error of that type. If the loader's error also wraps an element of Errors, Get
	// returns an error that wraps both, so == does not work for it.
	//
	// During the deploy that adds an error to NotFound, the old processes still treat that error as a failure. A new
	// process recognizes it in their answers only if they have it in Errors, or if it needs no listing there, like
	// sql.ErrNoRows.
	NotFound []error

	// NotFoundTTL is how long the cache remembers that a key has no value. Set it so that requests for missing keys do
	// not all reach the origin. Default 0, also if negative: "not found" is not cached.
	//
	// It applies when the loader returns ErrNotFound or an error of NotFound with a TTL of 0, and when a batch loader
	// leaves a key out.
	NotFoundTTL time.Duration

	// HideContext keeps the values of a caller's context away from the loader. Set it if your repository takes a
	// transaction from the context. Default false: a loader that runs in the process that called Get sees all values of
	// that Get's context.
	//
	// Without HideContext, a Get inside a transaction may cache uncommitted rows, which the whole cluster then serves,
	// even after a rollback. The cache logs one warning if a loader reads a value with the methods Commit and Rollback
	// from its context.
	//
	// With HideContext, such a Get does not see the writes of its own transaction, and its load needs a second
	// connection from the database's pool. The loader's context still has the trace of NodeOptions.Tracer, and still
	// works for [Changed] and nested Gets.
	//
	// HideContext does not apply to a function of [Cache.GetOrLoad]. If that reads a transaction from its context, the cache
	// logs the warning in any case.
	HideContext bool

	// ErrorTTL protects an origin that is down from a stream of retries. A second is enough. Default 0, also if
	// negative: every Get after a failure calls the loader again.
	//
	// For this long after a load has failed or has reached LoadTimeout, the key's owner returns the same error to all
	// callers in all processes, and does not call the loader. Set, Remove, RemovePrefix and Clear drop a cached error.
	// An owner whose loads keep failing lets its peers load the key instead: see Stats.LoadsFailingFor.
	//
	// ErrOverloaded and panics are never cached. If the key has a stale value, callers get that value and ErrorTTL does
	// not apply: see StaleFor. A cached error counts against MaxBytes: see Errors for the form in which it is kept.
	ErrorTTL time.Duration

	// Errors lists the loader's errors that callers check for with errors.Is or errors.As. Default none: the loader
	// often runs in another process, and an error that is not listed arrives from there as text only, cut to 1,024
	// bytes. List sentinel errors as they are, and error types with [ErrorType]:
	//
	//	Errors: []error{ErrSuspended, peercache.ErrorType[*RateLimitError]()}
	//
	// These errors need not be listed: ErrNotFound, ErrOverloaded, ErrClosed, ErrInvalidKey, sql.ErrNoRows,
	// fs.ErrNotExist, fs.ErrPermission, errors.ErrUnsupported, context.Canceled and context.DeadlineExceeded.
	//
	// Even a listed error may arrive wrapped, so do not compare it with ==. Processes identify a sentinel by its text,
	// and New panics if two have the same text. GetMany normally leaves out a key that is not found, but reports it as
	// an error if the loader's error also matches an element of Errors.
	//
	// The list also matters within one process, for errors that are cached by ErrorTTL or as "not found". The cache
	// keeps such an error as it is only if the error is plain data. An error that refers to a map, a function or a lock,
	// for example through an *http.Request, could keep any amount of memory alive. Of such an error, the cache keeps
	// only the text and the listed errors that it wraps.
	Errors []error

	// ShareErrors is for a cache whose [Cache.GetOrLoad] functions depend only on the key, and not on the caller's credentials. Set it
	// if you have used singleflight before. Default false: the error of a function stays with its caller, and the other callers wait
	// until their own functions have run.
	//
	// With ShareErrors, the error of a function reaches all callers of GetOrLoad that wait for it, in every process, as a loader's
	// does: see Errors. So does "not found" without a TTL. An outage of the origin then costs one query at a time for each key, and
	// callers fail as soon as that query does. The error is not cached, and a [Cache.Get] that waits gets a miss. A panic stays with its
	// caller, and so does any error after that caller's context has ended.
	//
	// A process without the option neither shares its errors nor gets those of others. The option has no effect on a cache with a
	// loader.
	ShareErrors bool

	// CopyTTL limits how long this process serves its local copy of a value that it fetched from the key's owner (a near
	// cache). Set it only if you need a hard limit on that time: Set, Remove, RemovePrefix and Clear drop copies too.
	// Default 0: a copy lives as long as the owner's entry, unless the cluster changes or fails. A negative CopyTTL
	// turns copies off. The section "Local copies" of docs/usage.md says when a copy ends early, and how much memory
	// copies take.
	//
	// If this process had to load a value itself because no owner responded, it keeps the value for CopyTTL at most: for
	// 10 seconds by default, and for one second if CopyTTL is negative.
	CopyTTL time.Duration

	// StaleFor keeps callers from waiting for reloads, and keeps a service working while its origin is down. Default 0,
	// also if negative: expired values are never served.
	//
	// For this long after an entry has expired, Get still returns the old value at once, and reloads it in the
	// background (stale-while-revalidate, stale-if-error). After a failed reload, the next one waits for 100 ms, which
	// doubles up to 5 seconds. No caller gets the error or the panic of a reload, so the cache logs it, once a minute at
	// most. Removed entries, local copies and "not found" answers are never served stale.
	//
	// StaleFor also turns on refresh-ahead, so that a popular entry does not expire at all: if it is requested twice in
	// the last tenth of its TTL, the owner that loaded it reloads it once. There is no refresh-ahead for an entry that
	// came from a Set or from another process, if the last load took longer than that tenth, or if the TTL is 100 ms or
	// less. Requests that are answered by a replica (see Replicas) do not count.
	//
	// Stale entries are kept only by the key's owner and the two processes that are next in line for the key (three if
	// Replicas is 2). The other processes get the stale value from them.
	StaleFor time.Duration

	// Version is for a deploy that changes what the values mean, such as one that corrects the loader. A deploy keeps
	// the cached values, so the new processes would go on serving the wrong ones. Give them another Version, which may
	// be any text. Also change it for a change of the serialization that the cache cannot detect: see [New]. Default "".
	//
	// Processes with different Versions share no value, "not found" answer or error, so the new ones load each key once
	// more. Set, Remove, RemovePrefix and Clear reach the processes of all Versions. A new name for the cache would not
	// do: the Removes of the old processes would miss it.
	Version string

	// OriginLag is for loaders that read from a database's read replica, which may still return the old row after a
	// Remove. Set it to the longest replication lag that you expect, in all processes. Default 0, also if negative: the
	// origin does not lag. New panics if it is over a minute, because nodes remember removals only for that long.
	//
	// If a load begins less than OriginLag after a Set, Remove, RemovePrefix or Clear of its key, the result is cached
	// only until that period is over, and is never served stale. So the old value is gone OriginLag after the call has
	// returned nil, and each change costs one extra load. To serve no old value even during the lag, let the loader read
	// from the primary when [Changed] says so.
	//
	// A process that has just started cannot know which keys have changed, and loads more often for a while: see
	// docs/freshness.md.
	OriginLag time.Duration

	// VerifyEvery finds, in production, writes that were not followed by a Remove. A second is a good interval. Default
	// 0, also if negative: never.
	//
	// At this interval, the process reloads one key that it owns, and compares the result with the cached value, as
	// [Cache.Verify] does. It prefers keys that are in use, and pauses while loads are queued. It does not correct the
	// entry, but counts the difference in Stats.Mismatches or Stats.Unstable, and logs the field that differs. These
	// loads do not count in Stats.Loads. The section "Measure it" of docs/freshness.md says how to read the counts.
	//
	// With VerifyEvery, a cache without a node runs a goroutine, and must be closed with Close.
	VerifyEvery time.Duration

	// Replicas is how many nodes store each entry in addition to its owner, in other zones where possible. Set it to 1
	// if the origin cannot take the reloads after a process has crashed, or if one slow process must not delay Gets of
	// cached keys. Default 0. New panics unless it is 0, 1 or 2. All nodes should have the same number.
	//
	// Replicas receive entries in the background, and keep them for the full TTL, within their own MaxBytes. CopyTTL
	// does not apply to them. A replica answers if the owner has failed, or if the owner has not answered after 5 to 50
	// ms, depending on how long fetches usually take.
	Replicas int

	// MaxLoads limits how many calls of this cache's loader run concurrently in this process. Set it to what the origin
	// can take from one process, or use a Limiter if caches share the origin. Default 256. A negative number means no
	// limit.
	//
	// When the limit is reached, further loads wait in a queue, and begin in order. A load goes sooner if several callers
	// wait for it, or if that order is too slow for its caller's deadline. It goes last if its callers have all
	// gone. A long GetMany and background reloads get what the other callers leave, but never nothing. Without an
	// overload, a long GetMany with a deadline also competes with them like MaxLoads workers.
	//
	// If loads keep ending after their callers have given up, the cache passes over those that have waited longest,
	// so that an overloaded origin still serves as many callers in time as it can. It tries the plain order again
	// every few seconds. Give callers deadlines: if nobody gives up, all wait for up to LoadTimeout.
	//
	// Get returns ErrOverloaded if its load has waited for LoadTimeout, or for a second if that is more. A caller with a
	// shorter deadline gets the error of its context instead. A Get of a key whose loader is running shares that load, and
	// is never refused. A long GetMany may wait to begin for one LoadTimeout for every MaxLoads calls of the loader that it
	// needs. A loader does not count while it waits for a nested Get: see [Loader].
	MaxLoads int

	// Limiter limits the concurrent loads of several caches together. Set it for caches that share one pool of database
	// connections. Default nil: only MaxLoads applies.
	//
	// A load starts only when both the Limiter and the cache's MaxLoads allow it. A running load is never interrupted,
	// so give a cache whose loads can be slow a MaxLoads below the Limiter's limit. Otherwise its loads can take the
	// whole limit, and the other caches wait until one of them ends.
	Limiter *Limiter

	// MaxBatch limits the number of keys in one call of a batch loader. Set it for an origin that accepts only so many.
	// Default 0, also if negative: no limit. A larger GetMany is split into several calls, which run concurrently within
	// MaxLoads.
	MaxBatch int

	// LoadTimeout is how long a call of the loader may take. Raise it for a slow origin, or lower it to give up on a
	// hung one sooner. Default 10 seconds, also if negative.
	//
	// After that time, the loader's context is canceled, and the waiting callers get an error that matches
	// context.DeadlineExceeded. A loader that ignores its context keeps counting against MaxLoads until it returns.
	// While two such overdue loads of one key are running, Gets of that key fail at once with context.DeadlineExceeded.
	LoadTimeout time.Duration

	// OnInvalidate is for services that keep maps of their own beside the cache, such as rendered pages. Default none.
	//
	// It is called in every process with the keys that a Set, Remove, RemovePrefix or Clear has dropped, before that
	// call returns nil. It is also called when the cache drops everything for safety. Calls may overlap, come twice, or
	// tell of keys that were never cached.
	//
	// The function should return within milliseconds. Gets do not wait for it, but the Set or Remove does, and returns a
	// [*PartialError] if the function takes too long in any process. The function may read from any cache. If it reads
	// the keys that it was called with, it gets their new values.
	//
	// To remove keys from another cache, the function should pass a context that has ended. Otherwise two processes may
	// each wait here for the other's acknowledgement, and both time out. It is simpler and cheaper if the writer removes
	// from both caches, from the source first.
	//
	// Unlike the cache's own entries, your maps may be stale while a process is paused or cut off, for a second after
	// that, and after Leave. A process that catches up on missed invalidations calls the function in the background.
	OnInvalidate func(Invalidation)

	// CloneValues is for callers that modify the values that they get, as callers of a Redis client may. Default false:
	// all callers in a process share one value, and must not modify it.
	//
	// With CloneValues, Get, GetMany, Peek and Lookup return a separate copy to each caller. The loader and the caller
	// of Set may also go on modifying the values that they gave to the cache. The cache keeps only the serialized value,
	// and deserializes it for each call. So a hit allocates, and takes longer the larger the value is.
	//
	// The rules of serialization that [Cache] describes then apply without a node too. The option changes nothing for a
	// V of []byte, string or ByteView, and processes with and without it can share a cache.
	CloneValues bool

	// Types is for values and errors that contain interfaces, or types of other packages that the default serialization
	// rejects or changes. The panic of New, or a warning in the node's log, tells when you need it. Default none.
	//
	// [TypeOf] lets a type keep its identity in an interface, and [TypeAs] gives a type two functions that serialize it:
	//
	//	Types: []peercache.Type{peercache.TypeOf[Circle](), peercache.TypeAs(marshalUnit, parseUnit)}
	//
	// The order does not matter, and caches may share a list. Adding or removing a type that the values can contain
	// counts as a change of V, so the old and the new version of the program share no values: see [New]. With a Codec,
	// Types applies only to Errors.
	Types []Type

	// Codec replaces the serialization that [Cache] describes. Set it only if you want a particular format: if the cache
	// rejects just a part of your type, use Types instead. Default none.
	//
	// With a Codec, the cache cannot detect that a deploy changes the type of the values, so such a deploy needs a new
	// Version.
	Codec Codec

	HotTTL time.Duration // Deprecated: Use CopyTTL. HotTTL applies only if CopyTTL is 0.
}

// An Invalidation tells [Options].OnInvalidate which keys were set or removed.
type Invalidation struct {
	Keys   []string // the keys of a Set or Remove; must not be modified
	Prefix string   // if Keys is empty, all keys with this prefix were removed; "" then means all keys
}

const (
	defaultMaxBytes    = 64 << 20
	defaultMaxTTL      = time.Hour
	defaultCopyTTL     = 10 * time.Second
	defaultLoadTimeout = 10 * time.Second
	defaultMaxLoads    = 256
	maxReplicas        = 2

	// longest bounds MaxTTL and StaleFor, to 73 years: the store keeps the sum of both as an int64
	// of nanoseconds, and computes the expiry from it.
	longest = math.MaxInt64 / 4
)

// withDefaults returns a copy of o with the defaults filled in, except that of CopyTTL, which is no plain duration.
func (o *Options) withDefaults() Options {
	var opts Options
	if o != nil {
		opts = o.fromDeprecated()
	}
	checkCodec(opts.Codec)
	if opts.Replicas < 0 || opts.Replicas > maxReplicas {
		panic(fmt.Sprintf("peercache: Options.Replicas is %d: it may be 0 to %d", opts.Replicas, maxReplicas))
	}
	if opts.OriginLag = max(opts.OriginLag, 0); opts.OriginLag > invalidation.TombstoneTTL {
		panic(fmt.Sprintf("peercache: Options.OriginLag is %v: it may be up to %v, which is how long nodes remember invalidations",
			opts.OriginLag, invalidation.TombstoneTTL))
	}
	if opts.MaxBytes == 0 {
		opts.MaxBytes = defaultMaxBytes
	}
	if opts.MaxTTL <= 0 {
		opts.MaxTTL = defaultMaxTTL
	}
	opts.MaxTTL = min(opts.MaxTTL, longest)
	if opts.LoadTimeout <= 0 {
		opts.LoadTimeout = defaultLoadTimeout
	}
	switch {
	case opts.MaxLoads == 0:
		opts.MaxLoads = defaultMaxLoads
	case opts.MaxLoads < 0:
		opts.MaxLoads = math.MaxInt32
	}
	if opts.MaxBatch <= 0 {
		opts.MaxBatch = math.MaxInt32
	}
	opts.StaleFor = min(max(opts.StaleFor, 0), longest)
	return opts
}

// config returns the options, with their defaults, as the engine of a cache takes them.
func (o *Options) config(name string) *engine.Config {
	cfg := &engine.Config{
		Name: name, Identity: rand.Uint64(),
		MaxBytes: o.MaxBytes, MaxTTL: o.MaxTTL, NotFoundTTL: o.NotFoundTTL, ErrorTTL: o.ErrorTTL,
		CopyTTL: cmp.Or(o.CopyTTL, defaultCopyTTL), CopiesLast: o.CopyTTL == 0,
		StaleFor: o.StaleFor, LoadTimeout: o.LoadTimeout, Replicas: o.Replicas, MaxLoads: o.MaxLoads, MaxBatch: o.MaxBatch,
		OriginLag: o.OriginLag, HideContext: o.HideContext, ShareErrors: o.ShareErrors,
	}
	if o.Limiter != nil {
		cfg.Limiter = o.Limiter.pool
	}
	if o.OnInvalidate != nil {
		cfg.OnInvalidate = func(keys []string, prefix string) { o.notify(name, keys, prefix) }
	}
	if n := o.Node; n != nil {
		cfg.Identity = consistenthash.Seed(n.opts.Cluster + "/" + name)
		if n.opts.Tracer != nil {
			cfg.Tracer = engineTracer{n.opts.Tracer}
		}
	}
	return cfg
}

// verifyConfig returns the options as the verifier of a cache takes them. compare is as in verify.Config.
func (o *Options) verifyConfig(cfg *engine.Config, compare func(a, b store.Ref) (*verify.Difference, error)) verify.Config {
	return verify.Config{
		Name: cfg.Name, VerifyEvery: o.VerifyEvery, OriginLag: o.OriginLag, MaxLoads: o.MaxLoads, MaxBatch: o.MaxBatch, IsBatch: cfg.Batch,
		Compare: compare, KeyError: cfg.Errors.Peer, PanicError: cfg.Errors.Panic,
		LoadFailed: cfg.Log.ReloadFailed, Logger: func() *slog.Logger { return loggerOf(o.Node) },
	}
}

// notify calls OnInvalidate, with copies of the keys: it may keep them. On a node, that may be on a goroutine of the
// library, where a panic would end the process.
func (o *Options) notify(cache string, keys []string, prefix string) {
	i := Invalidation{slices.Clone(keys), strings.Clone(prefix)}
	for n, key := range keys {
		i.Keys[n] = strings.Clone(key)
	}
	if o.Node != nil {
		defer func() {
			if v := recover(); v != nil {
				o.Node.logger.Error("peercache: OnInvalidate panicked", "cache", cache, "panic", fmt.Sprint(v), "stack", string(debug.Stack()))
			}
		}()
	}
	o.OnInvalidate(i)
}
