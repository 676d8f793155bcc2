package lru

import (
	"hash/maphash"
	"math/bits"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
)

// Overhead is what an entry is charged in addition to its key and its Size, in bytes. It
// covers the entry's own data, its share of the index and of the frequency sketch, and the
// allocator's rounding for key and value.
//
// Measured with Go 1.26 on 64 bits, the true overhead is 59 bytes if nothing was ever
// evicted, and up to 82 otherwise. TestHeapMatchesCharges compares the charges with the
// heap.
const Overhead = 72

// minorShare is the divisor for the default of MinorBytes: one eighth of MaxBytes,
// arbitrary.
const minorShare = 8

// The default number of shards.
//
//   - shardsPerProc is enough for each processor to find a shard that no other one uses.
//   - maxShardBytes bounds the entries of a shard, because all calls to a shard wait while
//     it allocates a larger index or sketch.
//   - minShardBytes wins over both. With few entries, a shard's eviction policy cannot tell
//     which are useful: below a few hundred, that costs half a point of hit ratio.
const (
	shardsPerProc = 16
	maxShards     = 1024
	minShardBytes = 1 << 20
	maxShardBytes = 4 << 20

	// A cache in a pool gets the shards for this part of the pool. Its real share is not known yet, and too many shards do
	// more harm than too few (arbitrary).
	expectedPart = 8
)

// Options configures a [Cache].
type Options[V any] struct {
	// MaxBytes bounds the sum of len(key) + Size + [Overhead] over all entries. With zero
	// or less, the cache stores nothing.
	MaxBytes int64

	// MinorBytes bounds the same sum over the minor entries, which count towards MaxBytes
	// too. Zero means an eighth of MaxBytes; more than MaxBytes means MaxBytes. If it is
	// negative, the cache stores no minor entries.
	MinorBytes int64

	// MinorFillsRoom lets minor entries exceed MinorBytes while the cache has free space.
	// MinorBytes is then only the share of a full cache that minor entries may take from
	// major ones. Minor entries beyond that share displace nothing, and are evicted first.
	// Within the share, minor entries that are in use are kept. In a Pool, the same rules
	// apply to the pool's share for minor entries. A single minor entry must still fit into
	// MinorBytes.
	MinorFillsRoom bool

	// Pool, if it is not nil, is a bound that this cache shares with other caches. MaxBytes
	// and MinorBytes still apply, and are lowered to the pool's bounds if they are larger.
	// So set MaxBytes too: with zero, the cache stores nothing. The pool keeps a reference
	// to the cache until [Cache.Close].
	Pool *Pool

	// Shards is the number of independently locked parts, rounded up to a power of two.
	// With zero or less, the cache chooses the larger of 16 * GOMAXPROCS and one shard for
	// each 4 MiB of MaxBytes, but at most 1,024 shards, and at most one for each MiB. In a
	// Pool, that calculation uses at most an eighth of the pool's MaxBytes.
	//
	// Lower it if values have about 100 KiB or more, so that each shard has room for at least
	// a few dozen. A shard evicts its own entries first, so popular values that share a small
	// shard evict each other. With fewer shards, concurrent writes wait for each other more often.
	Shards int

	// OnDeparture, if it is not nil, is called once for each entry that has left the cache,
	// whatever the [Cause]. That includes a value that a Set has replaced. It does not
	// include a value that Set did not store, nor one that Update has changed.
	//
	// It runs on the goroutine that removed the entry, before that call to the cache
	// returns. No lock is held, so it may call the cache. It must be safe for concurrent
	// use, and calls from different goroutines come in no particular order.
	OnDeparture func(key string, v V, cause Cause)
}

// A Cause is the reason why an entry left a [Cache].
type Cause uint8

// The causes.
const (
	Evicted  Cause = iota // to make space
	Expired               // found at or after its expiry
	Removed               // by Remove or RemoveFunc
	Replaced              // by a Set of its key, even if that Set stored nothing
	Cleared               // by Clear
	causes
)

// String returns the name of the cause in lower case.
func (c Cause) String() string {
	if c >= causes {
		return "unknown"
	}
	return [causes]string{"evicted", "expired", "removed", "replaced", "cleared"}[c]
}

// Terms are the attributes of an entry: its size, its expiry and its priority.
type Terms struct {
	// Size is the number of bytes of the value: the V itself, as [unsafe.Sizeof] reports
	// it, and the memory that only this value refers to. Less than zero counts as zero. An
	// entry that is charged 4 GiB or more is not stored.
	Size int64

	// Expires is the time at which the entry expires, on the clock of the caller's now.
	// With [math.MaxInt64] it never expires.
	Expires int64

	// Minor marks an entry of low priority, such as a copy of data that is stored
	// elsewhere. Minor entries are bounded by MinorBytes and evicted first.
	//
	// To make space for a major entry, the cache evicts minor entries of all shards, and
	// major ones only when no minor one is left. To make space for a minor entry, it evicts
	// minor ones if MinorBytes would be exceeded, and major ones otherwise. So minor
	// entries displace major ones, but by no more than MinorBytes. Without that, a cache
	// full of major entries could never store a minor one.
	//
	// [Options].MinorFillsRoom changes these rules.
	Minor bool

	// Protected marks a value that must not be evicted just because it has not been requested
	// yet, such as a session that was written and cannot be loaded again. Without it, a full
	// cache keeps a new entry only briefly, unless its key is requested more often than an
	// older one.
	//
	// The protected entries that were set last may take a third of the cache, and are evicted
	// after all others. An older one loses the mark, and competes like a new entry without it.
	// Protected has no effect on a minor entry, nor in [Cache.Update].
	Protected bool
}

// Stats counts events since the [Cache] was created.
type Stats struct {
	Hits      int64 // Gets that found an unexpired entry
	MinorHits int64 // hits of minor entries, which Hits includes
	Misses    int64 // Gets that found none

	// Entries that left the cache, by cause.
	Evictions, Expirations, Removals, Replacements, Cleared int64
}

// A Cache is a key-value store bounded by bytes. All methods are safe for concurrent use.
// The cache copies keys. It does not copy the memory that values refer to: all callers that
// get a value share it.
type Cache[V any] struct {
	seed        maphash.Seed
	hasHit      atomic.Bool // a Pool resets it in each round, to tell whether the cache is in use
	protects    atomic.Bool // an entry with Terms.Protected was set
	shards      []shard[V]
	stripes     []stripe
	pointers    []bool // see pointerWords
	onDeparture func(key string, v V, cause Cause)
	minorBytes  int64   // as in Options
	member      *member // of the Pool; nil without one

	takesOversized bool // see isOversized

	_ [64]byte // separates the fields that a hit reads from those that each insertion writes

	budget      budgets
	nextToEvict atomic.Uint32 // the shard in which another cache of the pool has evicted last

	// gatherMu is held by the one call that collects space from all shards. Without it, two
	// such calls could each hold half of the space they need and wait for each other
	// forever. A call that reserves all of its space at once, under its shard's mutex, does
	// not need it. Lock gatherMu before any shard's mutex.
	gatherMu sync.Mutex

	sampler sampler
}

// New returns an empty cache.
func New[V any](opts Options[V]) *Cache[V] {
	n, expected := opts.Shards, opts.MaxBytes
	if opts.Pool != nil {
		expected = min(expected, opts.Pool.MaxBytes()/expectedPart)
	}
	if n <= 0 {
		n = min(max(shardsPerProc*runtime.GOMAXPROCS(0), int(min(expected/maxShardBytes, maxShards))), maxShards)
	}
	n = 1 << bits.Len(uint(n-1))
	if fit := max(1, min(expected/minShardBytes, maxShards)); opts.Shards <= 0 && n > int(fit) {
		n = 1 << (bits.Len(uint(fit)) - 1) // rounded down, so that no shard has less than minShardBytes
	}
	c := &Cache[V]{
		seed:        maphash.MakeSeed(),
		shards:      make([]shard[V], n),
		stripes:     newStripes(runtime.GOMAXPROCS(0)),
		pointers:    pointerWords[V](),
		onDeparture: opts.OnDeparture,
		minorBytes:  opts.MinorBytes,
	}
	c.budget.minorFillsRoom = opts.MinorFillsRoom
	if opts.Pool != nil {
		c.member = newMember(opts.Pool, c, &c.budget, &c.hasHit)
		c.budget.pool = &opts.Pool.budget
	}
	for i := range c.shards {
		s := &c.shards[i]
		s.slab.pointers, s.hasCallback, s.member = c.pointers, opts.OnDeparture != nil, c.member
	}
	c.setBounds(opts.MaxBytes)
	if opts.Pool != nil {
		opts.Pool.add(c.member)
	}
	return c
}

// setBounds sets the maximum of both budgets.
func (c *Cache[V]) setBounds(maxBytes int64) {
	maxBytes = max(maxBytes, 0)
	pool := c.budget.pool
	if pool != nil {
		maxBytes = min(maxBytes, pool.all.max.Load())
	}
	minor := min(max(c.minorBytes, 0), maxBytes)
	if c.minorBytes == 0 {
		minor = maxBytes / minorShare
	}
	if pool != nil {
		minor = min(minor, pool.minor.max.Load())
	}
	c.budget.all.max.Store(maxBytes)
	c.budget.minor.max.Store(minor)
}

// Get returns the value of key and counts as a use. It reports false if there is no entry
// or it has expired; an expired entry is removed. Get does not allocate. It takes no lock,
// unless another call is changing the same shard.
func (c *Cache[V]) Get(key string, now int64) (V, bool) {
	v, _, ok := c.GetTerms(key, now)
	return v, ok
}

// GetTerms is like [Cache.Get] and also returns the time at which the entry expires.
func (c *Cache[V]) GetTerms(key string, now int64) (v V, expires int64, ok bool) {
	at, hash := c.locate(key)
	s := &c.shards[at]
	var found cell[V]
	expires, n, st := c.read(s, hash, key, &found)
	if n != nil && expires > now {
		n.use(st)
		raise(&c.hasHit)
		i, queue := c.stripe(), st.queue()
		if selects(c.stripes[i].hits[queue].Add(1), queue, i) {
			c.sampler.add(at, hash)
		}
		return found.v, expires, true
	}
	c.stripes[c.stripe()].misses.Add(1)
	if n != nil {
		c.expire(s, hash, key, now)
	} else if c.protects.Load() {
		c.learnFromMiss(s, hash, now)
	}
	return v, 0, false
}

// Use is like [Cache.GetTerms], but [Stats] counts neither a hit nor a miss. It is for look-ups
// that the caller counts itself.
func (c *Cache[V]) Use(key string, now int64) (v V, expires int64, ok bool) {
	at, hash := c.locate(key)
	s := &c.shards[at]
	var found cell[V]
	expires, n, st := c.read(s, hash, key, &found)
	if n == nil {
		if c.protects.Load() {
			c.learnFromMiss(s, hash, now)
		}
		return v, 0, false
	}
	if expires <= now {
		c.expire(s, hash, key, now)
		return v, 0, false
	}
	n.use(st)
	raise(&c.hasHit)
	if rand.Uint64()>>sampleShift == 0 {
		c.sampler.add(at, hash)
	}
	return found.v, expires, true
}

// expire removes the entry of key if it has expired.
func (c *Cache[V]) expire(s *shard[V], hash uint32, key string, now int64) {
	s.mu.Lock()
	defer c.unlockAndNotify(s)
	if r := s.findLocked(hash, key); r != 0 && s.slab.node(r).expired(now) {
		c.budget.release(s.removeLocked(r, Expired))
	}
}

// Peek is like [Cache.Get], but it changes neither the entries nor the statistics.
func (c *Cache[V]) Peek(key string, now int64) (V, bool) {
	v, _, ok := c.PeekTerms(key, now)
	return v, ok
}

// PeekTerms is like [Cache.Peek] and also returns the time at which the entry expires.
func (c *Cache[V]) PeekTerms(key string, now int64) (v V, expires int64, ok bool) {
	s, hash := c.shardOf(key)
	var found cell[V]
	expires, n, _ := c.read(s, hash, key, &found)
	if n == nil || expires <= now {
		return v, 0, false
	}
	return found.v, expires, true
}

// Set stores v under key with the attributes t, and evicts other entries if it needs space.
// It replaces an existing entry, which may be major or minor. If the priority is the same,
// the new entry normally keeps the place of the old one in the eviction order, unless it is
// protected.
//
// Set reports whether it stored v. It returns false in these cases, and then removes any
// existing entry of key:
//
//   - The entry alone would exceed MaxBytes or, if it is minor, MinorBytes.
//   - It is charged 4 GiB or more.
//   - It has already expired.
//   - Concurrent calls took all the space that was made for it. That takes an extreme
//     number of them.
//
// Each Set also checks a few entries of its shard, in turn, and removes those that have
// expired. So expired entries do not stay forever, even if they are never requested again.
func (c *Cache[V]) Set(key string, now int64, v V, t Terms) bool {
	bytes := charge(key, t.Size)
	if !c.fits(bytes, t) || t.Expires <= now {
		c.remove(key, Replaced)
		return false
	}
	at, hash := c.locate(key)
	s := &c.shards[at]
	if c.member != nil {
		c.member.noteSet(hash, t.Minor, now)
	}
	if t.Protected {
		raise(&c.protects)
	}

	s.mu.Lock()
	c.budget.release(s.sweepLocked(now))
	// The replaced entry's space goes to the new one. Only the difference is reserved, or
	// released once the smaller entry is stored.
	r := s.findLocked(hash, key)
	if r == 0 && !t.Minor {
		s.policy.recordMiss(hash)
	}
	growth := spaceFor(bytes, t.Minor).minus(s.chargedLocked(r))
	if c.reserveForLocked(s, c.isOversized(bytes, t), growth, r, now) {
		s.putLocked(r, hash, key, v, bytes, t)
		c.budget.release(space{}.minus(growth))
		c.unlockAndNotify(s)
		return true
	}
	if r != 0 {
		c.budget.release(s.removeLocked(r, Replaced))
	}
	c.unlockAndNotify(s)
	return c.setWithGather(key, now, v, t)
}

// setWithGather is Set for an entry that needs more space than its own shard can free.
func (c *Cache[V]) setWithGather(key string, now int64, v V, t Terms) bool {
	bytes := charge(key, t.Size)
	at, hash := c.locate(key)
	s := &c.shards[at]

	c.gatherMu.Lock()
	ok, pending := c.gatherLocked(spaceFor(bytes, t.Minor), at, 0, now)
	if ok {
		s.mu.Lock()
		// Another call may have set the key since Set unlocked the shard. That value is
		// replaced.
		r := s.findLocked(hash, key)
		replaced := s.chargedLocked(r)
		s.putLocked(r, hash, key, v, bytes, t)
		c.budget.release(replaced)
		pending = append(pending, s.takePendingLocked()...)
		s.mu.Unlock()
	}
	c.gatherMu.Unlock()
	c.notify(pending)
	return ok
}

// Remove removes the entry of key and reports whether there was one, expired or not.
func (c *Cache[V]) Remove(key string) bool { return c.remove(key, Removed) }

func (c *Cache[V]) remove(key string, cause Cause) bool {
	s, hash := c.shardOf(key)
	s.mu.Lock()
	defer c.unlockAndNotify(s)
	r := s.findLocked(hash, key)
	if r == 0 {
		return false
	}
	c.budget.release(s.removeLocked(r, cause))
	return true
}

// Clear removes all entries. It locks each shard for a constant time, however many entries
// that has. It is not atomic: an entry that is set at the same time may stay or be removed.
func (c *Cache[V]) Clear() {
	for i := range c.shards {
		s := &c.shards[i]
		s.mu.Lock()
		freed, cleared := s.clearLocked()
		c.budget.release(freed)
		s.mu.Unlock()
		if c.onDeparture != nil {
			cleared.each(0, len(cleared.pages), func(r ref, n *node[V]) { c.onDeparture(cleared.key(r), n.v, Cleared) })
		}
	}
}

// Resize changes MaxBytes. It changes MinorBytes too if Options left it at its default.
// When Resize returns, the entries are within the new bounds. The number of shards does not
// change.
func (c *Cache[V]) Resize(maxBytes, now int64) {
	c.gatherMu.Lock()
	c.setBounds(maxBytes)
	for {
		isDone, pending := c.shrinkLocked(now)
		c.gatherMu.Unlock()
		c.notify(pending)
		if isDone {
			return
		}
		c.gatherMu.Lock()
	}
}

// Retire tells the cache's [Pool] that the entries are no longer in use, so that other caches
// evict them first. Without a pool it does nothing.
func (c *Cache[V]) Retire() {
	if c.member != nil {
		c.member.pool.retire(c.member)
	}
}

// Close removes all entries, and takes the cache out of its [Pool]. From then on the cache
// stores nothing, and must not be resized. A cache without a pool needs no Close.
func (c *Cache[V]) Close() {
	c.gatherMu.Lock()
	c.setBounds(0)
	c.gatherMu.Unlock()
	c.Clear()
	if c.member != nil {
		c.member.pool.remove(c.member)
	}
}

// Len returns the number of entries, including expired ones that are not removed yet.
func (c *Cache[V]) Len() int {
	n := 0
	for i := range c.shards {
		s := &c.shards[i]
		s.mu.Lock()
		n += s.index.n
		s.mu.Unlock()
	}
	return n
}

// MajorLen is [Cache.Len] without the minor entries.
func (c *Cache[V]) MajorLen() int {
	n := 0
	for i := range c.shards {
		s := &c.shards[i]
		s.mu.Lock()
		n += s.majorLenLocked()
		s.mu.Unlock()
	}
	return n
}

// Bytes returns how much of MaxBytes is in use: the sum of len(key) + Size + [Overhead]
// over all entries, and the space that running calls have reserved. It takes no lock.
func (c *Cache[V]) Bytes() int64 {
	return c.budget.all.used.Load()
}

// MinorBytes returns how many bytes the minor entries use, counted as for [Cache.Bytes].
// With [Options].MinorFillsRoom, that may be more than Options.MinorBytes. It takes no
// lock.
func (c *Cache[V]) MinorBytes() int64 {
	return c.budget.minor.used.Load()
}

// Stats returns the counters. It reads one shard after the other, not all at the same
// moment.
func (c *Cache[V]) Stats() Stats {
	var st Stats
	for i := range c.stripes {
		p := &c.stripes[i]
		for id := range p.hits {
			st.Hits += p.hits[id].Load()
		}
		st.MinorHits += p.hits[minorQueue].Load()
		st.Misses += p.misses.Load()
	}
	for i := range c.shards {
		s := &c.shards[i]
		s.mu.Lock()
		st.Evictions += s.removed[Evicted]
		st.Expirations += s.removed[Expired]
		st.Removals += s.removed[Removed]
		st.Replacements += s.removed[Replaced]
		st.Cleared += s.removed[Cleared]
		s.mu.Unlock()
	}
	return st
}

// locate returns the index of key's shard, and the key's hash within the shard.
func (c *Cache[V]) locate(key string) (at int, hash uint32) {
	h := maphash.String(c.seed, key)
	return int(h & uint64(len(c.shards)-1)), uint32(h >> 32)
}

func (c *Cache[V]) shardOf(key string) (s *shard[V], hash uint32) {
	at, hash := c.locate(key)
	return &c.shards[at], hash
}

// fits reports whether an entry is within the bounds by itself.
func (c *Cache[V]) fits(bytes int64, t Terms) bool {
	return bytes <= min(c.budget.all.max.Load(), maxCharge) && (c.takesOversized || !c.isOversized(bytes, t))
}

// isOversized reports whether an entry is minor, and exceeds MinorBytes by itself. Only the cache of a store takes it, and only into
// free space. It is a surplus, so minor entries are evicted first while it is there.
func (c *Cache[V]) isOversized(bytes int64, t Terms) bool {
	return t.Minor && bytes > c.budget.minor.max.Load()
}

// unlockAndNotify unlocks a shard and then calls OnDeparture for the entries that have left
// it.
func (c *Cache[V]) unlockAndNotify(s *shard[V]) {
	pending := s.takePendingLocked()
	s.mu.Unlock()
	c.notify(pending)
}

func (c *Cache[V]) notify(pending []notification[V]) {
	for _, d := range pending {
		if d.ofOtherCache != nil {
			d.ofOtherCache()
		} else {
			c.onDeparture(d.key, d.v, d.cause)
		}
	}
}
