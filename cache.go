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
// is a cache within one process. To share it, make a [Node] in each process, with [NodeOptions].Serve, and
// call [Node.Run]. A process then is a node of the cluster, and the other nodes are its peers.
//
// Only the key travels to the owner. [Keyed] is a cache whose keys are structs, such as a tenant and an ID.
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
	"regexp"
	"slices"
	"time"

	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/wire"
)

// A Cache holds values of type V by key. All its methods are safe for concurrent use. Keys have 1
// to 1,024 bytes, any bytes. The cache copies the keys that it keeps, so that a key may be part of a
// buffer that changes after the call. Encoded values have up to 16 MiB.
//
// Values of type []byte are copied on their way in and out; ByteView and string are not. Only a
// string that a loader returns is copied once, because it may be a part of a larger one. Any other
// V is encoded once, when it is loaded or set, and decoded once in each process that reads it. All
// readers share the decoded value and must not change it. A cache without a node encodes nothing,
// and keeps the loader's own value.
//
// The default encoding is exact: it keeps any bytes in strings, NaN, nil and empty, and the zones
// of times. The exceptions are:
//
//   - A type with a marshaler and an unmarshaler travels by them: JSON first, then text, then binary.
//     A protocol buffer message travels as one.
//   - In an interface, the predeclared types, time.Time, and slices and maps of these keep their type.
//     Other types arrive as encoding/json decodes them into an interface. The node logs that once.
//   - A field tagged `peercache:"-"` arrives as zero. So does one tagged `json:"-"` that is unexported
//     or holds a pointer, map or interface. Other fields tagged `json:"-"` travel.
//   - A value with a cycle is an error on a node.
//
// Entries expire up to 5 % early at random, so that entries that were loaded together do not expire
// together. They never expire late, except that a copy counts its TTL from its arrival.
type Cache[V any] struct {
	entries *engine.Entries // those of core, so that a hit follows one pointer less
	form    form[V]
	core    *engine.Cache
	node    *Node // nil in a cache for this process alone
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
// reach both. V counts as another one if the names or types of the fields that travel differ,
// or the descriptor of a protocol buffer message. Changes within a Codec or within V's own marshalers
// cannot be seen: then the cache needs a new name.
//
// New panics if load is nil, the name is invalid, the node has a cache of that name, Replicas is
// out of range, OriginLag is over a minute, an entry of Errors is invalid, or only one half of a Codec
// is given. Without a Codec it also panics if a part of V cannot travel, such as an unexported field or a
// function, even without a node. The message names the field.
func New[V any](name string, load Loader[V], opts *Options) *Cache[V] {
	if load == nil {
		panic(fmt.Sprintf("peercache: New(%q) needs a loader", name))
	}
	return newCache(name, opts, loading[V]{each: load.each})
}

// NewBatch is New for a loader that takes many keys at once.
func NewBatch[V any](name string, load BatchLoader[V], opts *Options) *Cache[V] {
	if load == nil {
		panic(fmt.Sprintf("peercache: NewBatch(%q) needs a loader", name))
	}
	return newCache(name, opts, loading[V]{each: load.each, batch: true})
}

// newCache is the common part of all constructors.
func newCache[V any](name string, opts *Options, load loading[V]) *Cache[V] {
	if !validName.MatchString(name) {
		panic(fmt.Sprintf("peercache: cache name %q is not 1 to 64 of A-Z a-z 0-9 . _ -", name))
	}
	o := opts.withDefaults()
	form, err := formOf[V](name, &o)
	if err != nil {
		panic(fmt.Sprintf("peercache: New(%q): %v", name, err))
	}
	cfg := o.config(name)
	if cfg.Errors, err = newErrorForms(name, &o); err != nil {
		panic(fmt.Sprintf("peercache: New(%q): %v", name, err))
	}
	cfg.Fingerprint = form.fingerprint ^ load.keys
	cfg.Decode, cfg.Measure, cfg.Load, cfg.Batch = form.decode, form.measure, load.each(form), load.batch
	cfg.Equal = form.equalDecoded
	c := &Cache[V]{form: form, node: o.Node}
	if c.node == nil {
		c.core = engine.New(cfg)
	} else if c.core = engine.NewShared(cfg, c.node.caches); c.core == nil {
		panic(fmt.Sprintf("peercache: the node has a cache named %q already", name))
	}
	c.entries = c.core.Entries
	if c.node != nil {
		c.node.list(c)
	}
	return c
}

// Get returns the value of a key, from memory or by a load.
//
// If ctx ends first, Get returns its error, and the load continues for others. An error of the
// loader is returned as it is, or within a [*PeerError] if the loader ran on another node. For a key
// that has no value, errors.Is finds [ErrNotFound] in the error. [Options].Errors says what else it finds at
// every node.
func (c *Cache[V]) Get(ctx context.Context, key string) (V, error) {
	bytes, decoded, seen := c.entries.Find(key)
	if seen == engine.Hit { // most Gets end here
		return c.form.value(bytes, decoded), nil
	}
	v, err := c.core.Engine.Get(ctx, key, seen)
	if err != nil {
		var zero V
		return zero, err
	}
	return c.form.value(v.Bytes, v.Decoded), nil
}

// GetMany returns the values of keys, as Get does for one, with one request to each node that owns
// some of them. Keys that are not found are left out, unless their error also matches [Options].Errors.
//
// If there is an error, the map still has the values of all other keys. The error joins one
// [*PeerError] for each key that failed, in their order; errors.Is and errors.As find the errors within them.
// Its text names only a few.
func (c *Cache[V]) GetMany(ctx context.Context, keys []string) (map[string]V, error) {
	values := make(map[string]V, len(keys))
	errs := c.core.Engine.GetMany(ctx, keys, func(key string, v engine.Value) { values[key] = c.form.value(v.Bytes, v.Decoded) })
	return values, joinBriefly(errs)
}

// Peek returns the value of a key if this process holds it and it has not expired. It sends no
// request, loads nothing, and does not change the statistics.
func (c *Cache[V]) Peek(key string) (V, bool) {
	v, ok := c.core.Peek(key)
	if !ok {
		var zero V
		return zero, false
	}
	return c.form.value(v.Bytes, v.Decoded), true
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
	v, ttl, ok, err := c.core.Lookup(ctx, key)
	if !ok {
		return e, false, err
	}
	return Entry[V]{c.form.value(v.Bytes, v.Decoded), ttl}, true, nil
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
	value, err := c.form.pack(v)
	if err != nil { // the origin has changed all the same
		if removed := c.Remove(ctx, key); removed != nil {
			return errors.Join(err, removed)
		}
		return err
	}
	return partialError(c.core.Invalidator.Set(ctx, key, value, ttl))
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
// processes. One call for many keys is cheaper than many calls. Each process drops up to 1,024 keys of a
// call in one step, so that the loader cannot make one of them from the old value of another.
func (c *Cache[V]) Remove(ctx context.Context, keys ...string) error {
	var errs []error
	keys = slices.DeleteFunc(slices.Clone(keys), func(key string) bool {
		err := wire.CheckKey(key)
		if err != nil {
			errs = append(errs, fmt.Errorf("%w (in Remove of %s)", err, wire.Quote(key)))
		}
		return err != nil
	})
	err := c.core.Invalidator.Remove(ctx, keys)
	if err == ErrClosed { //nolint:errorlint // itself, as from all other calls
		return err
	}
	return errors.Join(joinBriefly(errs), partialError(err))
}

// Clear deletes all keys from the caches of all processes in the cluster, with the promises of
// [Cache.Remove] for every key. It takes no longer for a full cache than for an empty one.
func (c *Cache[V]) Clear(ctx context.Context) error {
	return partialError(c.core.Invalidator.RemovePrefix(ctx, ""))
}

// RemovePrefix deletes all keys that begin with prefix from the caches of all processes in the cluster,
// with the promises of [Cache.Remove] for every key. A prefix has 1 to 1,024 bytes.
//
// Each process looks through the keys that it holds, which takes about 0.1 s for a million, and goes on
// serving meanwhile. Calls in quick succession share one such sweep, which frees their memory within 2 s for
// each million entries. [Cache.Stats] sweeps first, so that it counts no removed entry.
//
// Group keys so that a prefix stands for what changes together, such as
// "tenant/7/user/42". A process remembers the last 16 prefixes for a minute. More cost no promise, but
// some requests to peers.
func (c *Cache[V]) RemovePrefix(ctx context.Context, prefix string) error {
	if err := wire.CheckKey(prefix); err != nil {
		return fmt.Errorf("%w (in RemovePrefix; Clear removes all keys)", err)
	}
	return partialError(c.core.Invalidator.RemovePrefix(ctx, prefix))
}

// Resize changes [Options].MaxBytes while the cache is in use: 0 means the default, and a negative
// number stores nothing. When it returns, this process is within the new limit. Other nodes keep
// theirs.
func (c *Cache[V]) Resize(maxBytes int64) {
	if maxBytes == 0 {
		maxBytes = defaultMaxBytes
	}
	c.core.Resize(maxBytes)
}

// Close drops all entries of this process, ends the contexts of its loads, and frees the cache's
// name on the node. Callers that wait, and later calls, get [ErrClosed]. Closing again does nothing. Closing is
// optional, but for a cache without a node that has an [Options].VerifyEvery.
func (c *Cache[V]) Close() {
	if c.node != nil {
		c.node.unlist(c)
	}
	c.core.Close()
}

// Name returns the name given to New.
func (c *Cache[V]) Name() string { return c.core.Name() }

// Owner returns the URL of the node that owns a key: this node's before it joins, "" for a cache
// without a node.
func (c *Cache[V]) Owner(key string) string { return c.core.Owner(key) }

// Keys iterates over the keys whose values this process holds, copies included. The 10,000 entries
// that are used most come first, roughly in that order, copies after others. The rest is in no order.
// Keys does not count as a use of the entries, and the loop's body may call the cache.
func (c *Cache[V]) Keys() iter.Seq[string] { return c.core.Keys() }

// Stats returns the cache's statistics.
func (c *Cache[V]) Stats() Stats { return statsOf(c.core.Stats()) }
