// Package peercache is a distributed read-through cache that runs inside your service. There is no cache server. You
// give it a loader: a function that reads a value from the origin, which is the database or API that has the real
// data.
//
//	users := peercache.New("users", peercache.TTL(time.Minute, db.User), nil)
//	u, err := users.Get(ctx, "gopher") // calls db.User on a cache miss
//
// After you have changed the origin, [Cache.Remove] drops the old value:
//
//	err = users.Remove(ctx, "gopher")
//
// If the key cannot hold all that a load needs, pass the function at the call instead, to [Cache.GetOrLoad].
//
// Keys are strings. [Keyed] is a cache whose keys are integers or structs, such as a tenant and an ID.
//
// # In a cluster
//
// The cache above serves one process. To share it among the processes of a service, create a [Node] in each process
// with [NodeOptions].Serve, pass it as [Options].Node, and call [Node.Run]. The nodes discover each other by gossip,
// and the other nodes are a node's peers. Consistent hashing makes one node the owner of each key. Concurrent misses
// for a key, in any process, cause one call of the loader, at the owner. Remove drops the key in all processes.
//
// A job or worker that changes the origin, but reads no cache, needs no node: it removes keys through [Dial].
//
// # Several caches
//
// Limits apply to each cache by default. To limit the memory of all caches of a process together, set
// [NodeOptions].MaxBytes. To let them share one pool of database connections, give them the same [Limiter].
//
// # The path of a Get
//
// If this process has the value in memory and it has not expired, Get returns it. Otherwise all callers of the key
// share one in-flight call, and each caller waits only as long as its own context allows. If this process owns the key,
// it runs the loader. If not, it sends the key to the owner over HTTP, and the owner answers from its memory or runs
// the loader. This process then keeps a local copy of the value, so its next Get is a cache hit. Finding the owner
// needs no request, because all processes compute it from the same list of members.
//
// If the owner is dead or does not respond, all processes ask the same second node, which takes over as the owner. If
// that fails too, the loader runs in the calling process. An error from the loader causes no such retry: it is
// returned to the callers.
//
// # Further reading
//
// Package cachetest runs a whole cluster in the memory of a test. Package status shows a cluster on a web page. The
// [manual] has guides for setting up, testing and running a service.
//
// [manual]: https://github.com/peercache/peercache/blob/main/docs/README.md
package peercache

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"slices"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/cachelog"
	"github.com/peercache/peercache/internal/cascade"
	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/errorcodec"
	"github.com/peercache/peercache/internal/figures"
	"github.com/peercache/peercache/internal/loaders"
	"github.com/peercache/peercache/internal/manyerrors"
	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/valuecodec"
	"github.com/peercache/peercache/internal/verify"
	"github.com/peercache/peercache/internal/wire"
)

// A Cache holds values of type V by key, and loads the values that it lacks. Create one with [New] or [NewBatch]. All
// its methods are safe for concurrent use.
//
// Do not modify a value that you got from the cache or gave to it. All callers in a process share one value,
// including the maps, slices and pointers in it. If callers do modify values, set [Options].CloneValues. A V of []byte
// is always copied on the way in and out. It is safe to append to a V that is a slice, and to a slice in a field of a V
// that is a struct: these have no spare capacity.
//
// A key has 1 to 16,384 bytes, which may be any bytes. An empty or longer key causes [ErrInvalidKey]. The cache
// copies the keys that it keeps, so a key may refer to a buffer that is reused after the call. A key over 1,024 bytes
// may be a credential, such as an access token, so errors, logs, traces and the status page show only its first 32
// bytes, its length and a digest.
//
// A value that is larger than Options.MaxBytes, or than 16 MiB when serialized, is returned and not cached. The cache
// logs one warning. Processes send each other no value over 16 MiB, so each process that needs such a value calls the
// loader itself. Package blob caches files of any size.
//
// Entries expire up to 5 % early, at random, so that entries that were loaded together do not expire together. They
// never expire late, except that a local copy of a peer's entry counts its TTL from the moment of its arrival.
//
// # Serialization
//
// A cache with a node serializes a value once, when it is loaded or set, and deserializes it once in each process that
// reads it, or for each call with CloneValues. A cache without a node and without CloneValues serializes nothing, and
// keeps the loader's own value. []byte, string and [ByteView] are stored as they are. A string that a loader returns is
// copied once, because it may be part of a larger string; apart from that, strings and ByteViews are not copied.
//
// The default serialization needs no tags or registration, and is exact: it preserves unexported fields, NaN, the
// difference between nil and empty, and time zones. These are the exceptions, and [Values] has the details:
//
//   - A struct with unexported fields and its own Marshal and Unmarshal methods is serialized by these methods, and
//     loses what they leave out. Binary and gob methods are preferred, then text, then JSON. The node unmarshals such
//     bytes once more before it sends them, compares a sample with the originals, and logs each field that differs.
//   - A pointer comes back as a pointer to a copy, unless the Unmarshal method of a type around it looks it up. An enum
//     with Marshal and Unmarshal methods is serialized by its name, so a deploy may renumber its constants. An enum
//     without them is serialized as its number.
//   - In an interface, the predeclared types, time.Time, unnamed slices and maps of these, and the types of
//     [Options].Types keep their type. Most other types come back as encoding/json would decode them into an
//     interface. The node logs that once for each type.
//   - A field tagged `peercache:"-"` is not serialized, and comes back as zero. So does a field tagged `json:"-"` if it
//     is unexported or contains a pointer, map or interface. Other fields tagged `json:"-"` are serialized.
//   - A value that contains a cycle cannot be serialized. In a cache with a node or with CloneValues, its load or Set
//     fails. So does that of a value whose serialization would take more than 1 GiB.
//
// [Values]: https://github.com/peercache/peercache/blob/main/docs/values.md
type Cache[V any] struct {
	store    *store.Store // that of core, so that a hit follows one pointer less
	codec    valuecodec.Codec[V]
	atCall   *loaders.AtCall[V] // nil in a cache with a loader
	errors   *errorcodec.Codec
	log      *cachelog.Log
	core     *engine.Cache
	verifier *verify.Verifier
	node     *Node // nil in a cache for this process alone
	keys     keyType
	version  string
}

// New returns a cache that calls load on a cache miss. opts may be nil. To share the cache with other processes, set
// [Options].Node, and use the same name in all of them. A name has 1 to 64 of the characters A-Z a-z 0-9 . _ and -.
//
// New panics on mistakes in the program:
//
//   - The name is invalid, or the node already has a cache of that name.
//   - Replicas is not 0 to 2, OriginLag is over a minute, an element of Errors, NotFound or Types is invalid, or
//     Codec has only one of its two functions.
//   - There is no Codec, and V contains something that cannot be serialized, such as a function. The message
//     names the field and the fix. New checks this even without a node, so that a unit test finds it.
//
// A new version of your program may change V. During the deploy, neither version gets a value that the other has
// serialized, each version loads a key once, and Set, Remove, RemovePrefix and Clear reach both. The cache detects
// changes to the names or types of the serialized fields, and to the descriptor of a protocol buffer message. It
// cannot detect changes inside a Codec or inside V's own Marshal methods: after such a change, or one that makes the
// cached values wrong, change Options.Version.
//
// If the node already has peers, they can cause a call of load before New has returned. So if load uses the variable
// to which you assign New's result, create the cache before the node joins.
//
// # Without a loader
//
// load may be nil, for a program that passes its function to [Cache.GetOrLoad], or that reads the origin itself and then
// calls Set: see [Behind a Get/Set interface]. Get then returns [ErrNotFound] for a key that no process has. Such a miss is
// no load, and is not cached. StaleFor, VerifyEvery and ErrorTTL have no effect. OriginLag, NotFoundTTL and the limits on
// loads apply only to the functions of GetOrLoad. In a process that is cut off from its peers, a value that a cache with
// a loader would reload is a miss.
//
// Processes with and without a loader share no values, as if they had different Versions.
//
// [Behind a Get/Set interface]: https://github.com/peercache/peercache/blob/main/docs/migrating/get-set.md
func New[V any](name string, load Loader[V], opts *Options) *Cache[V] {
	if load == nil {
		return newCache(name, opts, keyType{}, loaders.Loader[V]{})
	}
	return newCache(name, opts, keyType{}, loaders.Single(load))
}

// newCache is the common part of all constructors.
func newCache[V any](name string, opts *Options, keys keyType, load loaders.Loader[V]) *Cache[V] {
	if !wire.IsName(name) {
		panic(fmt.Sprintf("peercache: cache name %q is not 1 to 64 of A-Z a-z 0-9 . _ -", name))
	}
	o := opts.withDefaults()
	if load.IsNone() {
		o.clearLoaderOptions()
	}
	c := &Cache[V]{log: o.log(name, !load.IsNone()), node: o.Node, keys: keys, version: o.Version}
	var err error
	if c.codec, c.errors, err = codecsOf[V](&o, c.log); err != nil {
		panic(fmt.Sprintf("peercache: New(%q): %v", name, err))
	}
	cfg := o.config(name)
	cfg.Errors, cfg.Log, cfg.TooLarge = c.errors, c.log, c.log.OverMaxBytes
	cfg.Cascade = cascade.Of[V]()
	if o.Node != nil {
		cfg.Pool, cfg.MaxBytes = o.Node.memory, cacheLimit(o.Node, opts.MaxBytes)
	}
	c.log.SetMaxBytes(cfg.MaxBytes)
	cfg.Fingerprint = fingerprint(c.codec.Fingerprint()^keys.fingerprint, o.Version, load.IsNone())
	cfg.CheckRemoval = keys.checkRemoval
	cfg.Decode, cfg.Measure = c.codec.StoreFuncs()
	c.atCall = load.Configure(cfg, &c.codec, c.errors, c.log)
	if c.node == nil {
		c.core = engine.New(cfg)
	} else if c.core = engine.NewShared(cfg, c.node.core.Caches()); c.core == nil {
		panic(fmt.Sprintf("peercache: the node has a cache named %q already", name))
	}
	c.store, c.verifier = c.core.Store(), verify.New(o.verifyConfig(cfg, c.codec.CompareFunc()), c.core)
	if c.node != nil {
		c.node.listed.Add(c.forStatusPage())
	} else {
		figures.AddWithoutNode(c, (*Cache[V]).forStatusPage)
	}
	return c
}

// clearLoaderOptions turns off the options that need a fixed loader. Without one, nobody could replace a stale value or verify an
// entry, and an error belongs to the caller whose function has returned it.
func (o *Options) clearLoaderOptions() { o.ErrorTTL, o.StaleFor, o.VerifyEvery = 0, 0, 0 }

// fingerprint returns a number that is equal in the processes that may share entries. types is that of the keys and values, and
// all that v0.3.0 and the releases before it know.
func fingerprint(types uint64, version string, hasNoLoader bool) uint64 {
	if version != "" {
		types ^= consistenthash.Seed("version " + version)
	}
	if hasNoLoader {
		types ^= consistenthash.Seed("no loader")
	}
	return types
}

// log returns the log of a cache with these options.
func (o *Options) log(name string, hasLoader bool) *cachelog.Log {
	cfg := cachelog.Config{
		Cache: name, MaxTTL: o.MaxTTL, LoadTimeout: o.LoadTimeout, HasLoader: hasLoader,
		Logger: func() *slog.Logger { return loggerOf(o.Node) }, StackOfPanic: stackOfPanic,
	}
	if o.Node != nil {
		cfg.Handler = o.Node.opts.Logger.Handler()
	}
	return cachelog.New(cfg)
}

// loggerOf returns the logger of a cache's node, which may be nil. Do not keep the result: a program may set the default
// logger after it has created its caches.
func loggerOf(n *Node) *slog.Logger {
	if n == nil {
		return slog.Default()
	}
	return n.logger
}

// cacheLimit returns the limit of a cache whose MaxBytes the user has set to maxBytes. node may be nil.
func cacheLimit(node *Node, maxBytes int64) int64 {
	if node == nil || node.memory == nil {
		return cmp.Or(maxBytes, defaultMaxBytes)
	}
	return min(cmp.Or(maxBytes, node.opts.MaxBytes), node.opts.MaxBytes)
}

// Get returns the value of a key: from this process's memory, from the process that owns the key, or from the loader.
// The caller must not modify the value, unless the cache has [Options].CloneValues.
//
// If the key has no value, the error matches [ErrNotFound], or is the element of [Options].NotFound that the loader
// has returned. Test all other errors with errors.Is or errors.As, and not with ==. Get returns the loader's own error
// only if the loader ran in this process. From another process it gets a reconstructed error, wrapped in a
// [*PeerError] unless it means "not found". Options.Errors says which errors can still be matched then.
//
// If ctx ends first, Get returns ctx.Err(), and the load continues for other callers. In an overload, a caller with a
// deadline therefore usually gets context.DeadlineExceeded. The error matches [ErrOverloaded] if the load has waited for
// Options.LoadTimeout to begin, or if the queue of loads is full.
func (c *Cache[V]) Get(ctx context.Context, key string) (V, error) {
	bytes, decoded, found := c.store.Find(key)
	if found == store.Hit { // most Gets end here
		return c.codec.Unpack(bytes, decoded)
	}
	return c.getInFlight(ctx, key, found)
}

// GetMany is like [Cache.Get] for many keys. It sends one request to each process that owns some of the missing keys.
//
// A key that is not found is left out of the map, and is not an error. If some keys fail, the map still has the
// values of all other keys, and the error joins one [*PeerError] for each failed key, in the order of keys. errors.Is
// and errors.As search all of them, but the error's text names only the first three.
//
// A "not found" error that also matches an element of [Options].Errors is reported like a failure, so that the caller
// can tell, for example, "forbidden" from "missing".
func (c *Cache[V]) GetMany(ctx context.Context, keys []string) (map[string]V, error) {
	values := make(map[string]V, len(keys))
	errs := c.getManyInFlight(ctx, keys, func(i int, v V) { values[keys[i]] = v })
	return values, manyerrors.Join(errs)
}

// Peek returns the value of a key if it is in this process's memory and has not expired. It asks no other process,
// does not call the loader, and does not change the statistics.
func (c *Cache[V]) Peek(key string) (V, bool) {
	v, ok := c.core.Peek(key)
	if !ok {
		var zero V
		return zero, false
	}
	value, err := c.codec.Unpack(v.Bytes, v.Decoded)
	return value, err == nil
}

// An Entry is a cached value with its remaining lifetime, as [Cache.Lookup] returns it.
type Entry[V any] struct {
	Value V
	TTL   time.Duration // time until the owner's entry expires; 0 or less if it is stale (see Options.StaleFor)
}

// Lookup returns the cached entry of a key, with its remaining TTL, and never calls the loader. It looks in this
// process's memory, and then asks the process that owns the key. ok is false if neither has the key. If the cache
// holds the answer "not found" for the key, the error is that of Get.
//
// If the owner does not respond, Lookup asks the process that is next in line for the key, as Get does. If that does
// not respond either, and this process has no copy, it returns a [*PeerError] that names the owner. Lookup stores
// nothing, and changes none of this process's statistics. So use Get for ordinary reads.
//
// If this process has only a local copy, Lookup still asks the owner, because the copy does not know the entry's
// remaining TTL. If the owner then has no entry or does not respond, Lookup returns the copy. Its TTL is then the time
// until the copy ends or is next compared with the owner's entry: at most Options.CopyTTL, or 10 seconds by default.
func (c *Cache[V]) Lookup(ctx context.Context, key string) (e Entry[V], ok bool, err error) {
	v, ttl, ok, err := c.core.Lookup(ctx, key)
	if !ok {
		return e, false, c.errors.ForCaller(err)
	}
	value, err := c.codec.Unpack(v.Bytes, v.Decoded)
	if err != nil {
		return e, false, err
	}
	return Entry[V]{value, ttl}, true, nil
}

// Set replaces the value of a key in the whole cluster. Call it after you have written v to the origin, to save the
// next load. If several writers may change the same data, prefer [Cache.Remove]: of two concurrent Sets, the one with
// the older value may arrive last and win. One of them does win, however many there are.
//
// Set stores v in the process that owns the key, and then makes all other processes drop their values. v also replaces
// the result of a load that is in progress. ttl is treated like the TTL of a loader: 0 means [Options].MaxTTL, which is
// also the upper limit. A negative ttl removes the key.
//
// When Set returns nil, no member of the cluster serves the old value: a later Get in any process returns v, or the
// value of a later load or of a concurrent or later Set. Once Set has returned, v cannot overwrite the effect of a
// later Set or Remove. Set waits for other processes and reports errors as Remove does.
//
// In these cases Set only removes the key, and the next Get loads it, or misses if the cache has no loader:
//
//   - The owner does not accept v, for example because it hangs, and neither does the process that is next in line for
//     the key. Processes that have left or refuse connections do not count: Set goes on to the next one, up to 32.
//     So it also stores nothing while all processes are leaving.
//   - v cannot be serialized, or is over the limit of 16 MiB. Set then returns that error.
//   - v does not fit into Options.MaxBytes. That is no error.
//   - The process has not joined its cluster yet. It serves v until then, so wait for [Node.Ready].
//   - A concurrent Set of the key comes from a process with another Version or type of values, or reaches another
//     owner because a process is just joining, leaving or failing. The two Sets may then remove each other's values.
//     That is possible until all processes know of the change, which takes up to 2 seconds longer in one that is leaving.
//   - An earlier Set or Remove of the key has returned an error, and is still on its way. It removes v when it arrives.
//
// If Set returns a [*PartialError], for example because ctx has ended, the old value is removed all the same, and v may
// or may not be stored. A value that is stored may still be lost early, with its process or in a full cache. In a cache
// without a loader, the values that were set last may take about a third of MaxBytes, and are evicted after all others.
func (c *Cache[V]) Set(ctx context.Context, key string, v V, ttl time.Duration) error {
	if ttl < 0 {
		return c.remove(ctx, []string{key})
	}
	if err := wire.CheckKey(key); err != nil {
		return err
	}
	value, size, err := c.codec.Pack(v)
	if err == nil {
		err = wire.CheckValue(size)
	}
	if err != nil { // the origin has changed all the same
		if removed := c.remove(ctx, []string{key}); removed != nil {
			return errors.Join(err, removed)
		}
		return err
	}
	c.log.CheckTTL(ttl)
	return partialError(c.core.Set(ctx, key, value, ttl))
}

// Remove deletes keys from the cache in all processes of the cluster. Change the origin first, and call Remove after
// the commit. In the other order, a Get in between would cache the old value again.
//
// When Remove returns nil, every member of the cluster has dropped the keys, and will not store the result of a load
// that was already in progress. A later Get in any member returns a value whose load began after Remove was called,
// or the value of a concurrent or later Set. It is not an error to remove a key that is not cached. An invalid key is
// an error, but the other keys are still removed.
//
// One call with many keys is cheaper than many calls. Each process drops up to 1,024 keys of a call atomically, so a
// loader cannot compute one of those keys from the old value of another. Toward that limit, a key over 1,024 bytes
// counts as one key for each 960 bytes.
//
// A call takes one round trip. In a cluster with many writes, the calls of different processes share their requests. A
// call then takes a second round trip, and waits up to 25 ms for the others. A call whose deadline is less than a second
// away does not wait for that, nor does a loop that removes one key after the other.
//
// # If a process does not acknowledge
//
// Remove waits up to 2 seconds, and then returns a [*PartialError] that names the processes that have not acknowledged.
// Those processes may still serve the old value. There is no need to retry, because delivery continues in the
// background. A later Get in the calling process does not return the old value.
//
// ctx limits only the wait. Even if ctx has already ended, Remove deletes the keys in this process and sends the
// removal to the others. If it stops waiting because of ctx, the *PartialError also matches ctx.Err().
//
// With gossip, a process that was killed delays Remove by half a second at most and causes no error, once its URL and
// its gossip port both refuse connections and it answers no ping. A process that hangs, or whose machine has vanished,
// causes a *PartialError until gossip drops it from the members. At that moment, calls that are still waiting for it
// stop waiting.
//
// The members are the processes that are known to the caller, or to a process that acknowledged. Remove does not wait
// for a process that is cut off and considered dead. That process learns of the removals that it missed within
// seconds of its return, however long it was away. The [guarantees] say what it may serve until then.
//
// [guarantees]: https://github.com/peercache/peercache/blob/main/docs/guarantees.md
func (c *Cache[V]) Remove(ctx context.Context, keys ...string) error {
	return c.withUnmatchable(c.remove(ctx, keys), keys, "")
}

// remove is Remove for any texts, even those of no typed key.
func (c *Cache[V]) remove(ctx context.Context, keys []string) error {
	var errs []error
	keys = slices.DeleteFunc(slices.Clone(keys), func(key string) bool {
		err := wire.CheckKey(key)
		if err != nil {
			errs = append(errs, fmt.Errorf("%w (in Remove of %s)", err, wire.Quote(key)))
		}
		return err != nil
	})
	err := c.core.Remove(ctx, keys)
	if err == ErrClosed { //nolint:errorlint // itself, as from all other calls
		return err
	}
	return errors.Join(manyerrors.Join(errs), partialError(err))
}

// Clear deletes all keys from the cache in all processes of the cluster. Its guarantees and errors are those of
// [Cache.Remove]. It takes no longer for a full cache than for an empty one.
func (c *Cache[V]) Clear(ctx context.Context) error {
	return partialError(c.core.RemovePrefix(ctx, ""))
}

// RemovePrefix deletes all keys that begin with prefix from the cache in all processes of the cluster. Its guarantees
// and errors are those of [Cache.Remove]. To use it, give keys that change together a common prefix:
//
//	err := pages.RemovePrefix(ctx, "tenant/7/") // drops "tenant/7/home", but not "tenant/70/home"
//
// A prefix has 1 to 16,384 bytes. The empty prefix is an error: use [Cache.Clear].
//
// RemovePrefix costs more than Remove, because each process scans all keys that it holds. A scan takes about 0.1 s
// for a million keys, and the process keeps serving meanwhile. Calls in quick succession share one scan. Their keys
// are no longer served as soon as each call returns, but it may take 2 s for each million entries until the memory is
// freed. [Cache.Stats] runs a pending scan first, so it never counts removed entries.
//
// If more than 16 prefixes are removed within a minute, Gets stay correct, but cause some extra requests to peers.
func (c *Cache[V]) RemovePrefix(ctx context.Context, prefix string) error {
	if err := wire.CheckKey(prefix); err != nil {
		return fmt.Errorf("%w (in RemovePrefix; Clear removes all keys)", err)
	}
	return c.withUnmatchable(partialError(c.core.RemovePrefix(ctx, prefix)), nil, prefix)
}

// withUnmatchable returns the error of a removal, and adds one for the texts that no key of a Keyed cache can have. They have been
// sent all the same, because another version of the program may have other keys.
func (c *Cache[V]) withUnmatchable(err error, texts []string, prefix string) error {
	if c.keys.checkRemoval == nil || errors.Is(err, ErrClosed) {
		return err
	}
	if unmatchable := c.keys.checkRemoval(texts, prefix); unmatchable != nil {
		return errors.Join(unmatchable, err)
	}
	return err
}

// Resize changes [Options].MaxBytes for this process while the cache is in use. It evicts entries if necessary, and
// returns when the cache is within the new limit. Other processes keep their limits.
//
// maxBytes has the same meaning as the option: 0 is the default of 64 MiB, and with a negative number the cache stores
// nothing. If the node has [NodeOptions].MaxBytes, 0 means that only the node's limit applies, and a larger number than
// that limit has the same effect.
func (c *Cache[V]) Resize(maxBytes int64) {
	c.log.SetMaxBytes(maxBytes)
	c.core.Resize(cacheLimit(c.node, maxBytes))
}

// Close ends the cache in this process: it cancels the contexts of its running loads, and frees the cache's name on
// the node. Waiting callers and later calls get [ErrClosed], and Stats reports no entries. Close does not wait, and a
// second Close does nothing.
//
// In a cluster, the node keeps the entries for 10 more seconds, so that a [Node.Leave] which begins in that time or is
// running can still hand them off to other nodes. Without such a Leave they are dropped, and [NodeStats].LeftBehind
// counts them.
//
// Most programs never call Close. It is required only for a cache that has [Options].VerifyEvery and no node.
func (c *Cache[V]) Close() {
	if c.node != nil {
		c.node.listed.Remove(c.core)
	}
	c.verifier.Stop()
	c.core.Close()
}

// Name returns the name given to New.
func (c *Cache[V]) Name() string { return c.core.Name() }

// Keys iterates over the keys whose values are in this process's memory, including local copies of peers' entries.
// The 10,000 most used keys come first, roughly in order of use, with local copies last among them. The rest follow
// in no particular order. Iterating does not count as a use of the entries, and the loop's body may call the cache.
func (c *Cache[V]) Keys() iter.Seq[string] { return c.core.Keys() }

// Stats returns the statistics of the cache in this process.
func (c *Cache[V]) Stats() Stats { return statsOf(c.core.Stats(), c.verifier.Stats()) }
