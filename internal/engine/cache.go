package engine

import (
	"context"
	"iter"
	"slices"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/report"
	"github.com/peercache/peercache/internal/ring"
	"github.com/peercache/peercache/internal/wire"
)

// A Cache connects the parts of one cache. Its own methods only look at it, resize it and close it. All are safe for
// concurrent use; peercache.Cache documents them.
type Cache struct {
	Entries     *Entries     // the first step of a Get
	Engine      *Engine      // its other steps
	Invalidator *Invalidator // Set, Remove, RemovePrefix and Clear

	cfg     *Config
	store   *store
	loader  *loader
	guests  *guests
	sampler *sampler

	// In a cache on a node, otherwise nil.
	fetcher   *fetcher
	responder *responder
}

// New returns a cache for this process alone.
func New(cfg *Config) *Cache {
	c := newCache(cfg, newStore(cfg, nil))
	c.sampler.start()
	return c
}

// NewShared returns a cache that is one of a node's caches, or nil if its name is taken there.
func NewShared(cfg *Config, caches *Caches) *Cache {
	p := newPart(cfg, caches)
	c := newCache(cfg, p.store)
	c.loader.replicator, c.loader.logger = newReplicator(p), p.cluster.Logger()
	c.fetcher = newFetcher(p, c.loader, c.Engine.tracer)
	c.responder = &responder{p, newServer(p, c.fetcher), &acceptor{part: p, replicator: c.loader.replicator}}
	c.Engine.fetcher, c.Invalidator.acceptor = c.fetcher, c.responder.acceptor
	c.Invalidator.notifier.start = func(f func()) {
		if !p.cluster.Go(f) { // the node has left
			go f()
		}
	}
	if !caches.add(c) {
		return nil
	}
	c.sampler.fetcher = c.fetcher
	c.sampler.start()
	return c
}

func newCache(cfg *Config, s *store) *Cache {
	t := newTracer(cfg)
	l := newLoader(cfg, s, t)
	c := &Cache{
		Entries:     s.entries,
		Engine:      &Engine{cfg: cfg, store: s, loader: l, tracer: t},
		Invalidator: &Invalidator{cfg: cfg, store: s, notifier: notifier{callback: cfg.OnInvalidate}},
		cfg:         cfg,
		store:       s,
		loader:      l,
		guests:      newGuests(s, cfg.MaxBytes),
	}
	c.sampler = &sampler{verifier: &verifier{cfg, s, l, c.held, func() string { return c.fetcher.self() }}}
	return c
}

// parts returns the cache's own part and those of its guests. The cache is on a node.
func (c *Cache) parts() []*part {
	all := []*part{c.responder.part}
	for _, g := range c.guests.all() {
		all = append(all, g.part)
	}
	return all
}

// Name returns the name of the cache.
func (c *Cache) Name() string { return c.cfg.Name }

// Owner returns the URL of the node that owns a key, "" in a cache without a node.
func (c *Cache) Owner(key string) string {
	if c.fetcher == nil {
		return ""
	}
	return c.fetcher.ring().Owner(c.fetcher.Hash(key))
}

// Holders returns the URLs of the owner of a key and of its replicas. The cache is on a node.
func (c *Cache) Holders(key string) []string { return c.fetcher.holders(c.fetcher.ring(), key) }

// Peek returns the value of a key that this process would serve from memory. It counts nothing.
func (c *Cache) Peek(key string) (Value, bool) {
	it, ok := c.held(key)
	if !ok || it.notFound {
		return Value{}, false
	}
	v, err := c.store.decode(key, &it)
	return v, err == nil
}

func (c *Cache) held(key string) (item, bool) {
	if c.fetcher.isClient() {
		return item{}, false
	}
	return c.Entries.fresh(key)
}

// Lookup returns the value of a key from memory or from the owner's, with its remaining TTL. It may be stale.
func (c *Cache) Lookup(ctx context.Context, key string) (v Value, ttl time.Duration, ok bool, err error) {
	it, ok, err := c.lookUp(ctx, key)
	if err == nil && ok {
		err = it.err()
	}
	if err != nil || !ok {
		return v, 0, false, err
	}
	ttl = time.Duration(it.freshUntil() - clock.Now())
	v, err = c.store.decode(key, &it)
	return v, ttl, err == nil, err
}

func (c *Cache) lookUp(ctx context.Context, key string) (it item, ok bool, err error) {
	if err := wire.CheckKey(key); err != nil {
		return it, false, err
	}
	if err := ctx.Err(); err != nil {
		return it, false, err
	}
	if c.store.shards.closed.Load() {
		return it, false, ErrClosed
	}
	if c.fetcher == nil {
		it, _, ok = c.Entries.look(key)
		return it, ok, nil
	}
	c.fetcher.waitForFence(ctx)
	r := c.fetcher.refresh(ctx)
	if r.Stage.ServesMemory() {
		it, _, ok = c.Entries.look(key)
	}
	owner := r.Owner(c.fetcher.Hash(key))
	if ok && !it.copied || owner == ring.NoOwner || r.IsSelf(owner) {
		return it, ok, nil
	}
	ctx, stop := c.fetcher.whileOpen(ctx)
	defer stop()
	theirs, found, err := c.fetcher.peeker.lookUp(ctx, owner, key)
	if c.store.shards.closed.Load() {
		return item{}, false, ErrClosed
	}
	if !found && ctx.Err() == nil {
		if it, ok := c.held(key); ok { // again: it may have expired meanwhile
			return it, true, nil
		}
	}
	return theirs, found, err
}

// sortedKeys is how many keys Keys sorts by their use. It copies them first, which takes about 2 MB.
const sortedKeys = 10_000

// Keys iterates over the keys whose values this process holds, the most used first.
func (c *Cache) Keys() iter.Seq[string] {
	return func(yield func(string) bool) {
		offer := func(key string) bool {
			it, ok := c.held(key)
			return !ok || it.notFound || yield(key)
		}
		offered := make(map[string]bool)
		for _, e := range c.Entries.lru.Hottest(sortedKeys, clock.Now()) {
			offered[e.Key] = true
			if !offer(e.Key) {
				return
			}
		}
		for key := range c.Entries.lru.All(clock.Now()) {
			if !offered[key] && !offer(key) {
				return
			}
		}
	}
}

// Verify loads again those of the keys that this process holds, or without keys all. It returns the keys whose values
// differ, sorted, and the errors.
func (c *Cache) Verify(ctx context.Context, keys []string) (differing []string, errs []error) {
	if c.store.shards.closed.Load() {
		return nil, []error{ErrClosed}
	}
	c.fetcher.waitForFence(ctx)
	if len(keys) == 0 {
		keys = slices.Collect(c.Entries.lru.KeysFunc(func([]byte) bool { return true }))
	}
	return c.sampler.verifier.verify(ctx, keys)
}

// Mismatched returns the keys of the latest mismatches that VerifyEvery has found. The caller must not change the slice.
func (c *Cache) Mismatched() []string { return c.sampler.mismatchedKeys() }

// HotKeys returns the keys that most of the recent requests were for.
func (c *Cache) HotKeys() (all []report.HotKey) {
	c.Entries.lru.sweep()
	for _, hot := range c.Entries.lru.HotKeys(report.MaxHotKeys) {
		all = append(all, report.HotKey{Key: []byte(hot.Key), Share: hot.Share})
	}
	return all
}

// Describe describes the entry that this process would serve for a key, also to processes with another
// type of values. The cache is on a node.
func (c *Cache) Describe(key string) report.Held {
	for _, p := range c.parts() {
		if it, _, ok := p.store.entries.look(key); ok {
			return report.Held{
				Found: true, Copy: it.copied, NotFound: it.notFound, TTL: time.Duration(it.freshUntil() - clock.Now()),
				Bytes: int64(it.size), Type: p.cfg.Fingerprint, Digest: xxh3.HashString(it.bytes),
			}
		}
	}
	return report.Held{}
}

// Stats returns the cache's statistics.
func (c *Cache) Stats() (s Stats) {
	for i := range c.store.shards.all {
		s.add(&c.store.shards.all[i].counters)
	}
	s.addGets(c.Entries.gets)
	c.Entries.lru.sweep() // removed entries do not count
	for _, g := range c.guests.all() {
		g.store.entries.lru.sweep()
	}
	left := c.Entries.lru.Stats()
	s.Evictions, s.Expirations = left.Evictions, left.Expirations
	s.MaxBytes, s.Entries, s.Bytes = c.guests.usage()
	running, queued := c.loader.admission.busy()
	s.RunningLoads, s.QueuedLoads, s.MaxLoads = int64(running), int64(queued), int64(c.cfg.MaxLoads)
	s.Unstable, s.Mismatches = c.sampler.unstable.Load(), c.sampler.mismatches.Load()
	s.Verified = c.sampler.verified.Load() // after its part
	s.LoadDurations = c.loader.timer.histogram()
	if c.fetcher != nil {
		s.FetchDurations = c.fetcher.timer.histogram()
	}
	return s
}

// Resize changes MaxBytes.
func (c *Cache) Resize(maxBytes int64) { c.guests.resize(maxBytes) }

// Close drops all entries, ends all flights, and frees the name.
func (c *Cache) Close() {
	if c.fetcher != nil {
		c.fetcher.caches.remove(c)
		defer c.fetcher.close() // last: callers that it wakes find the store closed
	}
	c.sampler.stop()
	c.store.close()
	c.guests.dismiss(func(*guest) bool { return true })
}
