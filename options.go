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
// All processes must give a cache the same Codec. The other options should be the same too, but may differ for a while,
// as during a rolling deploy: each process applies its own limits to what it holds.
//
// [lists all options by need]: https://github.com/peercache/peercache/blob/main/docs/usage.md#options
type Options struct {
	// Node shares the cache with the other processes of the node's cluster. Default nil: the cache serves only this
	// process, and logs its warnings to slog.Default().
	Node *Node

	// MaxBytes limits the memory of this cache in this process: its keys, values and bookkeeping. Set it in a service
	// with one cache. With several caches, set [NodeOptions].MaxBytes instead. Default 64 MiB, or only the node's limit
	// if the node has one. With a negative number, the cache stores nothing.
	//
	// The garbage collector needs room beyond the limit, or the process runs out of memory: NodeOptions.MaxBytes says
	// how much. [The reference] says what an entry counts.
	//
	// [The reference]: https://github.com/peercache/peercache/blob/main/docs/reference/limits.md#memory
	MaxBytes int64

	// MaxTTL is the longest TTL of any entry, and the meaning of a TTL of 0. Raise it if values should live longer than
	// an hour. Default 1 hour, also if negative.
	//
	// A longer TTL from a loader or from Set is shortened to MaxTTL, with one warning in the log. With StaleFor, a
	// value can be served for MaxTTL plus StaleFor.
	MaxTTL time.Duration

	// NotFound lists your own errors that mean "this key has no value". Set it to use a function of your repository as
	// the loader, without translating its errors to [ErrNotFound]. Default none: only ErrNotFound has that meaning.
	//
	//	NotFound: []error{sql.ErrNoRows}
	//
	// An element is a sentinel error or an [ErrorType]. The cache [treats it like ErrNotFound], so the load does not
	// count as failed, and GetMany leaves the key out. But Get returns the listed error, which does not match
	// ErrNotFound, so callers must test for the listed error.
	//
	// [treats it like ErrNotFound]: https://github.com/peercache/peercache/blob/main/docs/reference/errors.md#not-found
	NotFound []error

	// NotFoundTTL is how long the cache remembers that a key has no value (negative caching). Set it so that requests
	// for missing keys do not all reach the origin. Default 0, also if negative: "not found" is not cached.
	//
	// It applies when the loader returns ErrNotFound or an error of NotFound with a TTL of 0, and when a batch loader
	// leaves a key out.
	NotFoundTTL time.Duration

	// HideContext keeps the values of a caller's context away from the loader. Set it if your repository takes a
	// transaction from the context. Default false: a loader that runs in the caller's process [sees those values], so a
	// Get inside a transaction can cache uncommitted rows for the whole cluster.
	//
	// With HideContext, that Get does not see the writes of its own transaction, and its load needs a second connection
	// from the database's pool. Tracing, [Changed] and nested Gets still work. The option does not apply to the
	// functions of [Cache.GetOrLoad].
	//
	// [sees those values]: https://github.com/peercache/peercache/blob/main/docs/reference/loading.md#the-context-of-a-loader
	HideContext bool

	// ErrorTTL is how long the cache remembers that a load has failed. Set it to protect an origin that is down from a
	// stream of retries: a second is enough. Default 0, also if negative: every Get after a failure calls the loader
	// again.
	//
	// For that long, all callers of the key get [the cached error], or the stale value if StaleFor has kept one. Set
	// and Remove drop a cached error. ErrOverloaded and panics are never cached.
	//
	// [the cached error]: https://github.com/peercache/peercache/blob/main/docs/reference/errors.md#cached-errors
	ErrorTTL time.Duration

	// Errors lists the loader's errors that callers check for with errors.Is or errors.As. Default none: the loader
	// often runs in another process, and an error that is not listed arrives from there as text only. List sentinel
	// errors as they are, and error types with [ErrorType]:
	//
	//	Errors: []error{ErrSuspended, peercache.ErrorType[*RateLimitError]()}
	//
	// Even a listed error may arrive wrapped, so do not compare it with ==. New panics if two sentinels have the same
	// text. [Some common errors], such as ErrNotFound, sql.ErrNoRows and the errors of contexts, need not be listed.
	// The list also matters without a node, for errors that the cache stores: see ErrorTTL and NotFoundTTL.
	//
	// [Some common errors]: https://github.com/peercache/peercache/blob/main/docs/reference/errors.md#errors-from-another-process
	Errors []error

	// ShareErrors gives the error of a [Cache.GetOrLoad] function to all callers that wait for it, in every process, as
	// singleflight does. Set it if your functions depend only on the key, and not on the caller's credentials. Default
	// false: an error stays with its caller, and the other callers wait to run their own functions.
	//
	// With ShareErrors, an outage of the origin costs one query at a time for each key, and callers fail as soon as
	// that query does. Set it in all processes, and add the errors that callers check for to Errors. [A shared error]
	// is not cached, and a panic is not shared. The option has no effect on a cache with a loader.
	//
	// [A shared error]: https://github.com/peercache/peercache/blob/main/docs/reference/loading.md#shared-errors
	ShareErrors bool

	// CopyTTL limits how long this process serves its [local copy] of a value that it fetched from the key's owner (a
	// near cache). Set it only if you need a hard limit on that time: Set, Remove, RemovePrefix and Clear drop copies
	// too. Default 0: a copy lives as long as the owner's entry, but ends early when a process joins, leaves or fails.
	// A negative CopyTTL turns copies off.
	//
	// [local copy]: https://github.com/peercache/peercache/blob/main/docs/reference/limits.md#local-copies
	CopyTTL time.Duration

	// StaleFor keeps callers from waiting for reloads, and keeps a service working while its origin is down. Default 0,
	// also if negative: expired values are never served.
	//
	// For this long after an entry has expired, Get returns the old value at once, and reloads it in the background
	// (stale-while-revalidate, stale-if-error). If the reload fails, the cache logs the error, and tries again. A
	// removed value is never served stale.
	//
	// StaleFor also turns on [refresh-ahead]: a popular entry is reloaded shortly before it expires.
	//
	// [refresh-ahead]: https://github.com/peercache/peercache/blob/main/docs/reference/loading.md#stale-values-and-refresh-ahead
	StaleFor time.Duration

	// Version drops the cached values in a deploy. A deploy normally keeps them, so change Version, to any new text,
	// when you correct the loader or change what the values mean. Also change it for [a change of the type] that the
	// cache cannot detect. Default "".
	//
	// Processes with different Versions share no values or errors, so the new processes load each key once more. Set,
	// Remove, RemovePrefix and Clear reach all Versions. Do not rename the cache instead, because the Removes of the
	// old processes would miss the new cache.
	//
	// [a change of the type]: https://github.com/peercache/peercache/blob/main/docs/reference/serialization.md#changes-of-the-type
	Version string

	// OriginLag is for loaders that read from a database's read replica, which may still return the old row after a
	// Remove. Set it to the longest replication lag that you expect, in all processes. Default 0, also if negative: the
	// origin does not lag. New panics if it is over a minute.
	//
	// A value that is loaded within OriginLag after a Set or Remove is cached only until that period is over. So the
	// old value is gone by then, and each change costs one extra load. A process that has just started
	// [loads more often] for a while. To serve no old value even during the lag, let the loader read from the primary
	// when [Changed] says so.
	//
	// [loads more often]: https://github.com/peercache/peercache/blob/main/docs/reference/freshness.md#originlag-and-changed
	OriginLag time.Duration

	// VerifyEvery finds, in production, writes that were not followed by a Remove. A second is a good interval. Default
	// 0, also if negative: never.
	//
	// At this interval, the process reloads one key that it owns, and compares the result with the cached value. It
	// does not correct the entry, but logs the field that differs, and [counts the difference] in Stats.Mismatches or
	// Stats.Unstable.
	//
	// With VerifyEvery, a cache without a node runs a goroutine, and must be closed with Close.
	//
	// [counts the difference]: https://github.com/peercache/peercache/blob/main/docs/freshness.md#measure-it-find-a-missing-remove
	VerifyEvery time.Duration

	// Replicas is how many processes store each entry in addition to its owner, in other zones where possible. Set it
	// to 1 if the origin cannot take the reloads after a crash, or if one slow process must not delay Gets of cached
	// keys. Default 0. New panics unless it is 0, 1 or 2.
	//
	// [A replica] answers if the owner has failed or is slow. Its entries count against its own MaxBytes. Use the same
	// number in all processes.
	//
	// [A replica]: https://github.com/peercache/peercache/blob/main/docs/reference/api.md#replicas
	Replicas int

	// MaxLoads limits how many calls of this cache's loader run concurrently in this process. Set it to what the origin
	// can take from one process, or use a Limiter if caches share the origin. Default 256. A negative number means no
	// limit.
	//
	// Further loads wait in [a queue], which sheds load in an overload. Give callers deadlines: without one, a caller
	// waits up to LoadTimeout, and then gets [ErrOverloaded]. A caller whose deadline comes first gets
	// context.DeadlineExceeded.
	//
	// [a queue]: https://github.com/peercache/peercache/blob/main/docs/reference/promises.md#promise-5
	MaxLoads int

	// Limiter limits the concurrent loads of several caches together. Set it for caches that share one pool of database
	// connections. Default nil: only MaxLoads applies.
	//
	// A load starts only when both the Limiter and the cache's MaxLoads allow it. A running load is never interrupted,
	// so give a cache whose loads can be slow a MaxLoads below the Limiter's limit. Otherwise its loads can take the
	// whole limit, and the other caches wait until a slow load ends.
	Limiter *Limiter

	// MaxBatch limits the number of keys in one call of a batch loader. Set it if the origin limits the size of a
	// query. Default 0, also if negative: no limit. A larger GetMany is split into several calls, which run
	// concurrently within MaxLoads.
	MaxBatch int

	// LoadTimeout is how long a call of the loader may take. Raise it for a slow origin, or lower it to give up sooner
	// on an origin that hangs. Default 10 seconds, also if negative.
	//
	// After that time, [the loader's context] is canceled, and the waiting callers get an error that matches
	// context.DeadlineExceeded. A loader that ignores its context keeps counting against MaxLoads until it returns.
	//
	// [the loader's context]: https://github.com/peercache/peercache/blob/main/docs/reference/loading.md#the-context-of-a-loader
	LoadTimeout time.Duration

	// OnInvalidate is called in every process with the keys that a Set, Remove, RemovePrefix or Clear has dropped,
	// before that call returns nil. Set it if your service keeps its own maps beside the cache, such as rendered pages.
	// Default none.
	//
	// Calls may overlap, come twice, or name keys that were never cached. The function should return within
	// milliseconds, because the Set or Remove waits for it. It may read from any cache. To remove keys from another
	// cache, it should pass a context that has ended, or two processes may wait for each other. [The reference] says
	// when your maps can still be stale.
	//
	// [The reference]: https://github.com/peercache/peercache/blob/main/docs/reference/freshness.md#oninvalidate
	OnInvalidate func(Invalidation)

	// CloneValues gives each caller its own copy of a value. Set it if callers modify the values that they get, as
	// callers of a Redis client may. Default false: all callers in a process share one value, and must not modify it.
	//
	// The loader and the caller of Set may then go on modifying their values too. The cache [serializes each value],
	// even without a node, and deserializes it for each call. So a hit allocates, and takes longer for a larger value.
	//
	// [serializes each value]: https://github.com/peercache/peercache/blob/main/docs/reference/serialization.md#when-values-are-serialized
	CloneValues bool

	// Types is for values and errors that contain interfaces, or types of other packages that the default serialization
	// rejects or changes. A panic of New, or a warning in the log, tells you when you need it. Default none.
	//
	// [TypeOf] lets a value keep its type in an interface, and [TypeAs] gives a type two functions that serialize it:
	//
	//	Types: []peercache.Type{peercache.TypeOf[Circle](), peercache.TypeAs(marshalUnit, parseUnit)}
	//
	// Adding or removing a type that the values can contain counts as a change of V, so old and new processes share no
	// values. [The reference] has the details.
	//
	// [The reference]: https://github.com/peercache/peercache/blob/main/docs/reference/serialization.md#typeof-and-typeas
	Types []Type

	// Codec replaces the default serialization. Set it only if you want a particular format: if the cache rejects just
	// a part of your type, use Types instead. Default none.
	//
	// With a Codec, the cache cannot detect that a deploy changes the type of the values, so that deploy needs a new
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
