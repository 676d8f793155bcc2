// Package peercache is a distributed read-through cache that runs inside your service. There is no
// cache server. You give it a loader, a function that reads a value from the origin, such as a
// database. The processes discover each other by gossip, consistent hashing gives each key one
// owner, and concurrent misses for a key, in any process, cause one call of the loader. All other
// processes fetch the value from the owner over HTTP.
//
// # The path of a Get
//
// If this process has the value in memory and it has not expired, Get returns it. Otherwise the
// callers of a key share one in-flight call, and each waits on its own context. If this process
// owns the key, the call runs the loader. Otherwise it asks the owner, which answers from its
// memory or runs the loader, once for all that ask. This process keeps the owner's value for a
// while as a copy. Finding the owner needs no request: all processes compute the same table from
// the same members.
//
// If the owner is dead or does not answer, the next owner is asked, the same one by all processes.
// If that fails too, the loader runs here. An error of the loader is an answer like any other: it
// travels back, and no other process tries again.
//
// # In one process, and in many
//
//	users := peercache.New("users", peercache.TTL(time.Minute, db.User), nil)
//	u, err := users.Get(ctx, "gopher")
//
// is a cache within one process. To share it, make a [Node] in each process, mount its handler, and
// call [Node.Run]. A process then is a node of the cluster, and the other nodes are its peers.
//
// After a change in the origin, [Cache.Remove] drops the old value in all processes.
//
// Package cachetest runs a whole cluster in memory, for tests. Package status shows a cluster on a page.
package peercache

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/wire"
)

// A Loader returns the value of a key. It runs on the node that owns the key, once however many
// callers wait. It is called concurrently for different keys.
//
// The value is served for ttl. 0 means [Options].MaxTTL. With a negative ttl the value goes to the
// callers that wait, and is not stored. An error that is or wraps [ErrNotFound] says that the key
// has no value. It is remembered for ttl if that is above 0, and for Options.NotFoundTTL if ttl is
// 0. Other errors go to the callers that wait, on every node, and are remembered for Options.ErrorTTL.
//
// ctx ends at Options.LoadTimeout and when the cache is closed, but not when callers leave: the
// value will be wanted again. If one Get or GetMany in this process has started the load and waits
// for it, ctx has the values of that call's context. Otherwise it has none but the trace: in a load for a
// peer, in a reload in the background, and in a call of a [BatchLoader] for several callers. So all that
// decides the value, such as a tenant, belongs in the key.
//
// A loader may get other keys, also of the same cache. If it passes its ctx, or one made from it, it
// does not count against Options.MaxLoads while it waits, and a key that needs itself is an error. Such a
// Get returns only when the loader has its place again, or when the loader's own ctx has ended. With
// another context, a loader keeps its place while it waits for one that the other load needs.
//
// If a loader panics or calls runtime.Goexit, its callers get a [*PanicError].
type Loader[V any] func(ctx context.Context, key string) (v V, ttl time.Duration, err error)

// A BatchLoader loads many keys in one call: one query, one request. The keys are those that this
// node owns of one GetMany, or of several callers whose loads were queued. A single Get calls it
// with one key.
//
// A key that is missing in vs is not found, which is remembered for Options.NotFoundTTL. If there
// is also an error, the keys in vs count as loaded, and the others have failed with it. An error that
// wraps several means "not found" only if each of them does. The rest is
// as for a [Loader]. Neither keys nor vs may be changed after it returns.
//
// Once a BatchLoader has waited for keys itself, of any cache, loaders no longer wait for its running
// calls: these may wait for them. So a key that loaders get from its cache may be loaded once for each.
type BatchLoader[V any] func(ctx context.Context, keys []string) (vs map[string]V, ttl time.Duration, err error)

// TTL returns a Loader that serves the values of load for ttl. A key that is not found is remembered
// for [Options].NotFoundTTL.
func TTL[V any](ttl time.Duration, load func(ctx context.Context, key string) (V, error)) Loader[V] {
	if load == nil {
		panic("peercache: TTL needs a load function")
	}
	return func(ctx context.Context, key string) (V, time.Duration, error) {
		v, err := load(ctx, key)
		if err != nil {
			return v, 0, err
		}
		return v, ttl, nil
	}
}

// Options configures a cache. A nil *Options and the zero value of each field mean the defaults.
// New copies it.
//
// The nodes of a cluster must give a cache the same Codec, and should give it the same other
// options. Those may differ for a while, as during a deploy: each process limits what it holds
// itself.
type Options struct {
	// Node is this process's place in a cluster. Nil makes a cache for this process alone, which
	// owns no goroutine and needs no Close.
	Node *Node

	// MaxBytes limits the keys, values and bookkeeping that this process holds, at every moment.
	// Default 64 MiB; a negative number stores nothing.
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

	// Replicas is how many additional nodes store each entry, in other zones where possible.
	// Replicas get entries in the background, and keep them for their full TTL within their
	// MaxBytes. They answer if the owner has failed, so that its death costs the origin next to
	// nothing. They also answer if the owner is slow: after 5 to 50 ms, depending on how long
	// fetches usually take. A replica is not a copy: CopyTTL does not apply. Default 0; New panics
	// below 0 and above 2. All nodes should have the same number.
	Replicas int

	// MaxLoads is how many calls of the loader may run at once in this process. Four times as many
	// callers may be queued, and take turns. A GetMany counts as one, and loads one key in each turn, or
	// all with a BatchLoader. A caller gets ErrOverloaded if the queue is full, after a second without a
	// turn, and for the keys that are still queued after LoadTimeout. Loaders that wait for other keys
	// do not count: see Loader. During a deploy that changes the type of the values, more callers may be
	// queued, and for 10 seconds. Default 256; a negative number means no limit.
	MaxLoads int

	// LoadTimeout is how long a call of the loader may take. A loader that ignores its context counts
	// against MaxLoads until it returns. While two such loads of a key are running, Gets of that key fail at
	// once with context.DeadlineExceeded. Default 10 seconds, also if negative.
	LoadTimeout time.Duration

	// OnInvalidate is for services that keep maps of their own beside the cache, such as rendered pages.
	// It is called with what every Set, Remove, RemovePrefix and Clear of any process drops, before that
	// call returns nil, and when the cache drops everything for safety. Calls may overlap, come twice, or
	// tell of keys that were never cached. It should return within milliseconds: its time, here and
	// at peers, counts towards the 2 seconds after which the call returns a PartialError. Unlike the
	// cache's own entries, the maps may be stale while a process is paused or cut off, for a second
	// after, and after Leave. Default none.
	//
	// It may read from any cache. To remove keys from another cache, it should pass a context that has
	// ended: two processes that wait here for each other's acknowledgements would both time out.
	OnInvalidate func(Invalidation)

	// Codec converts values to bytes and back. By default []byte, string and ByteView are stored as
	// they are, protocol buffer messages use Proto, and all other types JSON. Only with these defaults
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
	opts.StaleFor = min(max(opts.StaleFor, 0), longest)
	return opts
}

// A Cache holds values of type V by key. All its methods are safe for concurrent use. Keys have 1
// to 1,024 bytes, any bytes. The cache copies the keys that it keeps, so that a key may be part of a
// buffer that changes after the call. Encoded values have up to 16 MiB.
//
// Values of type []byte are copied on their way in and out; ByteView and string are not. Any other
// V is encoded once, when it is loaded or set, and decoded once in each process that reads it. All
// readers share the decoded value and must not change it. A cache without a node also encodes the
// value, to find out its size, but keeps the loader's own value.
//
// Entries expire up to 5 % early at random, so that entries that were loaded together do not expire
// together. They never expire late, except that a copy counts its TTL from its arrival.
type Cache[V any] struct {
	engine *engine
	store  *store // the engine's
	form   form[V]
}

var validName = regexp.MustCompile(`^[A-Za-z0-9._-]{1,64}$`)

// New returns a cache whose values come from load. The name identifies the cache among those of a
// node, and must be the same on all nodes: 1 to 64 of A-Z a-z 0-9 . _ and -.
//
// On a node that has peers, load may be called for them before New has returned. Make a cache before Join if
// its loader reads the variable that New's result is assigned to.
//
// While a deploy replaces the program by a version with another V, both share the cache. Neither gets
// a value that the other has encoded, each loads a key once, and Set, Remove, RemovePrefix and Clear
// reach both. V counts as another one if its exported fields, their types or their names in JSON differ,
// or the descriptor of a protocol buffer message. Changes within a Codec or within V's own marshalers
// cannot be seen: then the cache needs a new name.
//
// New panics if load is nil, the name is invalid, the node has a cache of that name, Replicas is
// out of range, or only one half of a Codec is given. Without a Codec it also panics if JSON would
// lose a part of V, such as an unexported field, or cannot encode it. The message names the field.
func New[V any](name string, load Loader[V], opts *Options) *Cache[V] {
	if load == nil {
		panic(fmt.Sprintf("peercache: New(%q) needs a loader", name))
	}
	return newCache(name, opts, false, func(c *Cache[V]) loader {
		return func(ctx context.Context, keys []string) []loaded {
			v, ttl, err := load(ctx, keys[0])
			return []loaded{c.packed(v, ttl, err)}
		}
	})
}

// NewBatch is New for a loader that takes many keys at once.
func NewBatch[V any](name string, load BatchLoader[V], opts *Options) *Cache[V] {
	if load == nil {
		panic(fmt.Sprintf("peercache: NewBatch(%q) needs a loader", name))
	}
	return newCache(name, opts, true, func(c *Cache[V]) loader {
		return func(ctx context.Context, keys []string) []loaded {
			// A Remove may have come between two loads of a key that waited in the queue.
			seen := make(map[string]bool, len(keys))
			distinct := slices.DeleteFunc(slices.Clone(keys), func(key string) bool {
				again := seen[key]
				seen[key] = true
				return again
			})
			vs, ttl, err := load(ctx, distinct)
			err = batchError(err)
			all := make([]loaded, len(keys))
			for i, key := range keys {
				v, ok := vs[key]
				switch {
				case ok:
					all[i] = c.packed(v, ttl, nil)
				case err != nil:
					all[i].err = err
				default:
					all[i].err = ErrNotFound
				}
			}
			return all
		}
	})
}

// newCache is the common part of New and NewBatch. load returns the loader of the new cache.
func newCache[V any](name string, opts *Options, batch bool, load func(*Cache[V]) loader) *Cache[V] {
	if !validName.MatchString(name) {
		panic(fmt.Sprintf("peercache: cache name %q is not 1 to 64 of A-Z a-z 0-9 . _ -", name))
	}
	o := opts.withDefaults()
	form, err := formOf[V](o.Codec)
	if err != nil {
		panic(fmt.Sprintf("peercache: New(%q): %v", name, err))
	}
	c := &Cache[V]{form: form}
	c.engine = newEngine(name, o, batch)
	c.engine.fingerprint = form.fingerprint
	c.store = c.engine.store
	c.engine.loader = load(c)
	if decode := c.form.decode; decode != nil {
		c.engine.decode = func(bytes string) (any, error) { return decode(bytes) }
	}
	if o.Node != nil && !o.Node.register(c.engine, c) {
		panic(fmt.Sprintf("peercache: the node has a cache named %q already", name))
	}
	return c
}

// Get returns the value of a key, from memory or by a load.
//
// If ctx ends first, Get returns its error, and the load continues for others. An error of the
// loader is returned as it is, or within a [*PeerError] if the loader ran on another node. For a key
// that has no value, errors.Is finds [ErrNotFound] in the error.
func (c *Cache[V]) Get(ctx context.Context, key string) (V, error) {
	rec, expires, seen := c.store.get(key)
	if seen == plain { // most Gets end here
		if c.form.view != nil {
			return c.form.view(rec.bytes()), nil
		}
		if rec.has(bareRecord | inflatedRecord) { // either has its decoded value
			v, _ := rec.decoded.value.(V)
			return v, nil
		}
	}
	var it item
	if err := c.engine.get(ctx, key, rec, expires, seen, &it); err != nil {
		var zero V
		return zero, err
	}
	if c.form.view != nil {
		return c.form.view(it.bytes), nil
	}
	return c.decode(ctx, key, &it)
}

// decode returns the value of an item, or of a load in this process if the item cannot be decoded.
func (c *Cache[V]) decode(ctx context.Context, key string, it *item) (V, error) {
	v, err := c.unpack(key, *it)
	for n := 0; err != nil && c.canReload(n); n++ {
		out := c.engine.loadHere(ctx, []string{key}, err)[key]
		if out.err != nil {
			return v, out.err
		}
		v, err = c.unpack(key, out.item)
	}
	return v, err
}

// canReload reports whether values that cannot be decoded are loaded here, after n attempts: another
// process may have encoded them differently. There are two attempts, because the first may join a
// load that ends with an entry from a previous owner's memory.
func (c *Cache[V]) canReload(n int) bool { return c.engine.node != nil && n < 2 }

// GetMany returns the values of keys, as Get does for one, with one request to each node that owns
// some of them. Keys that are not found are left out.
//
// If there is an error, the map still has the values of all other keys. The error joins one
// [*PeerError] for each key that failed; errors.Is and errors.As find the errors within them.
func (c *Cache[V]) GetMany(ctx context.Context, keys []string) (map[string]V, error) {
	values := make(map[string]V, len(keys))
	var errs []error
	collect := func(outs map[string]outcome) (undecoded []string, cause error) {
		for key, out := range outs {
			if out.err == nil {
				v, err := c.unpack(key, out.item)
				if err == nil {
					values[key] = v
					continue
				}
				undecoded, cause = append(undecoded, key), err
				continue
			}
			if out.item.notFound {
				continue
			}
			if out.peer == "" {
				out.err = &PeerError{Peer: c.engine.self(), Key: strings.Clone(key), Err: out.err}
			}
			errs = append(errs, out.err)
		}
		return undecoded, cause
	}
	undecoded, err := collect(c.engine.getMany(ctx, keys))
	for n := 0; len(undecoded) > 0 && c.canReload(n); n++ {
		undecoded, err = collect(c.engine.loadHere(ctx, undecoded, err))
	}
	for _, key := range undecoded {
		errs = append(errs, &PeerError{Peer: c.engine.self(), Key: strings.Clone(key), Err: err})
	}
	return values, errors.Join(errs...)
}

// Peek returns the value of a key if this process holds it and it has not expired. It sends no
// request, loads nothing, and does not change the statistics.
func (c *Cache[V]) Peek(key string) (V, bool) {
	var zero V
	it, ok := c.engine.held(key)
	if !ok || it.notFound {
		return zero, false
	}
	v, err := c.unpack(key, it)
	return v, err == nil
}

// An Entry is a value as a cache holds it.
type Entry[V any] struct {
	Value V
	TTL   time.Duration // what remains of it at the key's owner; 0 or less if the value is stale
}

// Lookup returns the entry of a key without loading it: from this process's memory, or else from
// that of the key's owner. ok is false if neither holds one. If the cache remembers that the key has
// no value, errors.Is finds [ErrNotFound] in the error.
//
// A copy in this process does not know its remaining time, so Lookup asks the owner then too. If the
// owner has no entry or does not respond, Lookup returns the copy with the time for which this process
// keeps it. Without a copy, an owner that does not respond is a [*PeerError].
//
// Lookup changes none of this process's statistics, and stores nothing.
func (c *Cache[V]) Lookup(ctx context.Context, key string) (e Entry[V], ok bool, err error) {
	it, ok, err := c.engine.lookUp(ctx, key)
	if err == nil && ok {
		err = notFoundError(&it)
	}
	if err != nil || !ok {
		return e, false, err
	}
	e.TTL = time.Duration(it.expires - clock.Now())
	if e.Value, err = c.unpack(key, it); err != nil {
		return Entry[V]{}, false, err
	}
	return e, true, nil
}

// Set stores v for a key at the node that owns it, and then makes all other nodes drop their
// values. ttl is like a loader's: 0 means MaxTTL, and a negative one removes the key. v also
// replaces the result of a load that is running.
//
// When Set returns nil, no process of the cluster serves the old value: a later Get, anywhere,
// returns v or the value of a later load or Set. If the key's owner does not accept v, because it
// fails or does not consider itself the owner, the next owner is tried. If that fails too, Set acts
// as a Remove. It may also do so if ctx ends before the owner has v, or if v does not fit MaxBytes.
// If v cannot be encoded, or is too large for any cache, Set acts as a Remove and returns that error.
// Once Set has returned, v replaces nothing that a later call has set or removed. The rest is as for
// [Cache.Remove].
//
// Prefer Remove if several writers change the same data: the value of a writer that was overtaken
// may arrive last.
func (c *Cache[V]) Set(ctx context.Context, key string, v V, ttl time.Duration) error {
	if ttl < 0 {
		return c.Remove(ctx, key)
	}
	if err := wire.CheckKey(key); err != nil {
		return err
	}
	it, err := c.pack(v)
	if err != nil { // the origin has changed all the same
		if removed := c.Remove(ctx, key); removed != nil {
			return errors.Join(err, removed)
		}
		return err
	}
	return c.engine.set(ctx, key, it, ttl)
}

// Remove deletes keys from the caches of all processes in the cluster. The results of loads that
// are running are not stored either. Deleting a key that is not cached is not an error.
//
// When Remove returns nil, every member has acknowledged, as far as this process and the members
// that acknowledged know them. A later Get in any of these processes returns a value whose load
// began after Remove was called. So update the origin first, then call Remove.
//
// A [*PartialError] names the processes that have not acknowledged within 2 seconds. This process
// keeps the promise anyway: it does not read the keys from them. Such a process may serve its old
// value: a copy for at most CopyTTL, its own entry until it expires, or for StaleFor longer.
// Delivery continues until it acknowledges or leaves, for ten minutes at most. So there is nothing
// to do about the error, except to wait where that matters. A process that was cut off, for however
// long, learns of the missed invalidations within seconds of its return.
//
// ctx limits only the wait: even if it has ended, Remove deletes the keys here and tells the other
// processes. One call for many keys is cheaper than many calls.
func (c *Cache[V]) Remove(ctx context.Context, keys ...string) error {
	return c.engine.remove(ctx, keys)
}

// Clear deletes all keys from the caches of all processes in the cluster, with the promises of
// [Cache.Remove] for every key. It takes no longer for a full cache than for an empty one.
func (c *Cache[V]) Clear(ctx context.Context) error { return c.engine.clear(ctx, "") }

// RemovePrefix deletes all keys that begin with prefix from the caches of all processes in the cluster,
// with the promises of [Cache.Remove] for every key. A prefix has 1 to 1,024 bytes.
//
// Each process looks through the keys that it holds, which takes about 25 ms for a million, and goes on
// serving meanwhile. Group keys so that a prefix stands for what changes together, such as
// "tenant/7/user/42". A process remembers the last 16 prefixes for a minute. More cost no promise, but
// some requests to peers.
func (c *Cache[V]) RemovePrefix(ctx context.Context, prefix string) error {
	if err := wire.CheckKey(prefix); err != nil {
		return fmt.Errorf("%w (in RemovePrefix; Clear removes all keys)", err)
	}
	return c.engine.clear(ctx, prefix)
}

// Resize changes [Options].MaxBytes while the cache is in use: 0 means the default, and a negative
// number stores nothing. When it returns, this process is within the new limit. Other nodes keep
// theirs.
func (c *Cache[V]) Resize(maxBytes int64) {
	if maxBytes == 0 {
		maxBytes = defaultMaxBytes
	}
	c.engine.resize(maxBytes)
}

// Close drops all entries of this process, ends the contexts of its loads, and frees the cache's
// name on the node. Callers that wait, and later calls, get [ErrClosed]. Closing is optional, and
// closing again does nothing.
func (c *Cache[V]) Close() { c.engine.close() }

// Name returns the name given to New.
func (c *Cache[V]) Name() string { return c.engine.name }

// Owner returns the URL of the node that owns a key: this node's before it joins, "" for a cache
// without a node.
func (c *Cache[V]) Owner(key string) string { return c.engine.owner(key) }

// sortedKeys is how many keys Keys sorts by their use. It copies them first, which takes about 2 MB.
const sortedKeys = 10_000

// Keys iterates over the keys whose values this process holds, copies included. The 10,000 entries
// that are used most come first, roughly in that order, copies after others. The rest is in no order.
// Keys does not count as a use of the entries, and the loop's body may call the cache.
func (c *Cache[V]) Keys() iter.Seq[string] {
	return func(yield func(string) bool) {
		offer := func(key string) bool {
			it, ok := c.engine.held(key)
			return !ok || it.notFound || yield(key)
		}
		offered := make(map[string]bool)
		for _, e := range c.store.items.Hottest(sortedKeys, clock.Now()) {
			offered[e.Key] = true
			if !offer(e.Key) {
				return
			}
		}
		for key := range c.store.items.All(clock.Now()) {
			if !offered[key] && !offer(key) {
				return
			}
		}
	}
}

// Stats returns the cache's statistics.
func (c *Cache[V]) Stats() Stats { return c.engine.stats().withDeprecated() }
