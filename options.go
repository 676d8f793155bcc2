package peercache

import (
	"fmt"
	"math"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/invalidation"
)

// Options configures a cache. A nil *Options and the zero value of each field mean the defaults.
// New copies it.
//
// The nodes of a cluster must give a cache the same Codec, and should give it the same other
// options. Those may differ for a while, as during a deploy: each process limits what it holds
// itself.
type Options struct {
	// Node is this process's place in a cluster. Nil makes a cache for this process alone, which
	// owns no goroutine and needs no Close, unless it has a VerifyEvery.
	Node *Node

	// MaxBytes limits the keys, values and bookkeeping that this process holds, at every moment.
	// A Go value counts with the heap that it keeps alive. Default 64 MiB; a negative number stores nothing.
	MaxBytes int64

	// MaxTTL is the longest TTL of any entry. Default 1 hour, also if negative.
	MaxTTL time.Duration

	// NotFoundTTL is how long the cache remembers that a key was not found, if the loader does not
	// say. Default 0: not at all.
	NotFoundTTL time.Duration

	// ErrorTTL is how long the owner of a key remembers another error of the loader, or a LoadTimeout.
	// Callers then do not ask an origin that is down again and again: all callers on all nodes get the
	// same error. Set, Remove, RemovePrefix and Clear end it. ErrOverloaded and panics are not
	// remembered. If there is a stale value, callers get that, and ErrorTTL has no part in it: see
	// StaleFor. A remembered error counts against MaxBytes with its key and its text. Default 0: each
	// Get after a failure calls the loader again. A second is enough to protect an origin.
	ErrorTTL time.Duration

	// Errors are the loader's errors that callers tell apart. errors.Is finds these at every node, and errors.As
	// those of [ErrorType]. Of other errors only the first 1,024 bytes of the text travel. Nodes know a sentinel by
	// its text, so New panics if two have the same.
	//
	// These travel in any case: the library's sentinels, sql.ErrNoRows, fs.ErrNotExist, fs.ErrPermission,
	// errors.ErrUnsupported, context.Canceled and context.DeadlineExceeded.
	//
	// GetMany leaves out a key that is not found, but reports it if its error also matches one of Errors.
	Errors []error

	// CopyTTL is the longest TTL of local copies of entries that other nodes own (the near cache).
	// Default 10 seconds; a negative duration keeps no copies. Values that were loaded here because
	// no owner answered are then kept for a second. Copies stay in memory for longer, while there is
	// room. They are not served then, but replace the entries of an owner that dies.
	CopyTTL time.Duration

	// StaleFor is how long after its expiry an entry may still be served while it is reloaded in the
	// background, or while loads fail (stale-while-revalidate, stale-if-error). Failed reloads are
	// repeated after 100 ms, doubling up to 5 seconds. Only the key's first three owners (four with two
	// Replicas) keep stale entries, and answer other nodes with them. Removed entries, local copies and
	// "not found" are never served stale. Default 0: not at all.
	//
	// StaleFor also turns on refresh-ahead. If an entry is requested twice in the last tenth of its TTL,
	// the owner that loaded it reloads it once, so that it does not become stale. It does not if the last
	// load took longer than that tenth, or if the TTL is 100 ms or less. Requests that a replica
	// answers do not count.
	StaleFor time.Duration

	// OriginLag is how far the origin may lag behind a change, as a replica of a database does. A value
	// whose load begins within that time after a Set, Remove, RemovePrefix or Clear of its key is kept only
	// until the time is over, and is never served stale. So a Get that starts OriginLag after such a call has returned
	// nil gets a value that was loaded OriginLag after the call or later, or one of a Set. Each change costs one more
	// load. This holds once all processes have the option. See [Changed] for loaders that can read from the primary.
	// Default 0: none. New panics above a minute, which is how long nodes remember invalidations.
	OriginLag time.Duration

	// VerifyEvery is how often this process loads one key that it owns again, and compares it with its entry, as
	// [Cache.Verify] does. It prefers keys that are in use, and waits while loads are queued. A difference counts in
	// Stats.Mismatches if it is still there 5 seconds and OriginLag later, with no invalidation in between. None
	// counts while a member cannot be reached, or for ten minutes after one has failed. The entry stays as it is.
	// With VerifyEvery, a cache without a node needs Close. Default 0: never.
	VerifyEvery time.Duration

	// Replicas is how many additional nodes store each entry, in other zones where possible.
	// Replicas get entries in the background, and keep them for their full TTL within their
	// MaxBytes. They answer if the owner has failed, so that its death costs the origin next to
	// nothing. They also answer if the owner is slow: after 5 to 50 ms, depending on how long
	// fetches usually take. A replica is not a copy: CopyTTL does not apply. Default 0; New panics
	// below 0 and above 2. All nodes should have the same number.
	Replicas int

	// MaxLoads is how many calls of the loader may run at once in this process. Four times as many
	// callers may be queued, and take turns. A GetMany counts as one, and loads one key in each turn, or
	// MaxBatch with a BatchLoader. A caller gets ErrOverloaded if the queue is full, after a second without a
	// turn, and for the keys that are still queued after LoadTimeout. Loaders that wait for other keys
	// do not count: see Loader. During a deploy that changes the type of the values, more callers may be
	// queued, and for 10 seconds. Default 256; a negative number means no limit.
	MaxLoads int

	// MaxBatch is the most keys in one call of a batch loader, for an origin that takes no more. A larger
	// GetMany becomes several calls, which run at once within MaxLoads. Default 0: no limit, also if negative.
	MaxBatch int

	// LoadTimeout is how long a call of the loader may take. A loader that ignores its context counts
	// against MaxLoads until it returns. While two such loads of a key are running, Gets of that key fail at
	// once with context.DeadlineExceeded. Default 10 seconds, also if negative.
	LoadTimeout time.Duration

	// OnInvalidate is for services that keep maps of their own beside the cache, such as rendered pages. It is called
	// in every process with the keys that a Set, Remove, RemovePrefix or Clear has dropped, before that call returns
	// nil. It is also called when the cache drops everything for safety. Calls may overlap, come twice, or tell of
	// keys that were never cached. Default none.
	//
	// The function may read from any cache, also the keys that it is told of, and then gets the new values. Gets do
	// not wait for it. The writer does: if the function takes 2 seconds in any process, the writer's call returns a
	// PartialError. So it should return within milliseconds.
	//
	// To remove keys from another cache, the function should pass a context that has ended. Otherwise two processes
	// may each wait here for the other's acknowledgement, and both time out. It is simpler and cheaper if the writer
	// removes from both caches, from the source first.
	//
	// Unlike the cache's own entries, your maps may be stale while a process is paused or cut off, for a second after
	// that, and after Leave. A process that catches up on missed invalidations calls the function in the background.
	OnInvalidate func(Invalidation)

	// Codec converts values to bytes and back. By default []byte, string and ByteView are stored as
	// they are, and all other types have an exact encoding: see Cache. Only with these defaults
	// may a new version of the program change the type of the values: see New.
	Codec Codec

	HotTTL time.Duration // Deprecated: Use CopyTTL. HotTTL applies only if CopyTTL is 0.
}

// An Invalidation tells [Options].OnInvalidate what to drop.
type Invalidation struct {
	Keys   []string // not to be changed; if there are none, all keys that begin with Prefix
	Prefix string   // "" with no Keys: all keys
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

// withDefaults returns a copy of o with the defaults filled in.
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
	if opts.CopyTTL == 0 {
		opts.CopyTTL = defaultCopyTTL
	}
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
		MaxBytes: o.MaxBytes, MaxTTL: o.MaxTTL, NotFoundTTL: o.NotFoundTTL, ErrorTTL: o.ErrorTTL, CopyTTL: o.CopyTTL,
		StaleFor: o.StaleFor, LoadTimeout: o.LoadTimeout, Replicas: o.Replicas, MaxLoads: o.MaxLoads, MaxBatch: o.MaxBatch,
		OriginLag: o.OriginLag, VerifyEvery: o.VerifyEvery,
	}
	if o.OnInvalidate != nil {
		cfg.OnInvalidate = func(keys []string, prefix string) { o.notify(name, keys, prefix) }
	}
	if n := o.Node; n != nil {
		cfg.HasLeft = func() bool { return n.ctx.Err() != nil }
		cfg.Identity = consistenthash.Seed(n.opts.Cluster + "/" + name)
		if n.opts.Tracer != nil {
			cfg.Tracer = engineTracer{n.opts.Tracer}
		}
	}
	return cfg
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
