package lru

import (
	"iter"
	"math/rand/v2"
)

// This file lets entries move from one cache to another with their heat: the number of their recent requests, as
// far as the policy knows it. A plain Set would store an entry as one that was never used, and a full cache
// would evict it first.

// maxSamples is how many pages MakeRoom searches for a colder entry before it gives up. With 8 it finds one
// nearly always while a hundredth of the entries are colder.
const maxSamples = 8

// Hot iterates over the major entries that have not expired at now and whose heat is at least minHeat, in no particular
// order. It yields each entry with its heat, which is an estimate of how often the entry was requested recently: from 0
// to 3 in a cache that has never been full, and up to 18 otherwise. Like [Cache.All], Hot holds no lock while the
// loop's body runs, and its memory use does not grow with the number of entries.
//
// Hot, [Cache.MakeRoom] and [Cache.Warm] are for moving entries from one cache to another without displacing more
// popular ones.
func (c *Cache[V]) Hot(minHeat int, now int64) iter.Seq2[Entry[V], int] {
	return func(yield func(Entry[V], int) bool) {
		for i := range c.shards {
			s := &c.shards[i]
			isHot := func(_ ref, n *node[V]) bool {
				return n.queue() != minorQueue && !n.expired(now) && s.heatLocked(n) >= minHeat
			}
			if !c.walk(s, isHot, func(f visited[V]) bool { return yield(f.Entry, heatOf(f.rank)) }) {
				return
			}
		}
	}
}

// heatLocked returns the heat of a major entry. Its own counter has the uses that the sketch has not counted yet.
func (s *shard[V]) heatLocked(n *node[V]) int { return s.policy.sketch.count(n.hash) + n.uses() }

// MakeRoom makes space for a major entry that comes from another cache, and reports whether the entry is worth a Set.
// size is the entry's Terms.Size, and heat is what [Cache.Hot] reported for it. If the cache is full, MakeRoom evicts
// entries that have expired or have less heat, and returns false if there are too few of those. It reserves nothing, so
// a concurrent Set may take the space.
//
// Minor entries count as free space: the following Set evicts them or, with MinorFillsRoom, MakeRoom does.
//
// In a full [Pool], the evicted entries may belong to another cache. MakeRoom evicts nothing if the pool would take the
// space for the Set from another cache anyway.
func (c *Cache[V]) MakeRoom(key string, size int64, heat int, now int64) bool {
	need := charge(key, size)
	if !c.fits(need, Terms{}) {
		return false
	}
	if c.budget.minorFillsRoom { // the Set would spare those that are in use
		c.evictMinorUntilFree(need, now)
	}
	isShortIn := func(b *budgets) bool { return b.all.isShort(need - c.budget.minor.used.Load()) }
	isShort := func() bool { return isShortIn(&c.budget) }
	isPoolShort := func() bool { return c.member != nil && isShortIn(c.budget.pool) }
	if !isShort() && !isPoolShort() {
		return true
	}
	s, hash := c.shardOf(key)
	s.mu.Lock()
	replaced := s.chargedLocked(s.findLocked(hash, key))
	s.mu.Unlock()
	need -= replaced.all - replaced.minor
	if !c.evictColderWhile(isShort, heat, now) {
		return false
	}
	return !isPoolShort() || c.member.makeRoom(need, isPoolShort, heat, now)
}

// evictColderWhile implements [pooled].
func (c *Cache[V]) evictColderWhile(isShort func() bool, heat int, now int64) bool {
	samples := maxSamples
	if heat <= 0 { // only expired entries are colder
		samples = 1
	}
	for failed, at := 0, rand.IntN(len(c.shards)); isShort(); at = (at + 1) & (len(c.shards) - 1) {
		switch evicted, looked := c.evictColder(&c.shards[at], heat, now); {
		case evicted:
			failed = 0
		case looked:
			failed += len(c.shards)
		default: // a cache of few large entries has empty shards
			failed++
		}
		if failed >= samples*len(c.shards) {
			return false
		}
	}
	return true
}

// evictColder evicts the coldest major entry of a random page, if it has less than this heat. looked says that the
// page has major entries.
func (c *Cache[V]) evictColder(s *shard[V], heat int, now int64) (evicted, looked bool) {
	s.mu.Lock()
	defer c.unlockAndNotify(s)
	if len(s.slab.pages) < 2 { // page 0 is never used
		return false, false
	}
	var coldest ref
	s.slab.each(1+rand.Uint32N(uint32(len(s.slab.pages)-1)), 1, func(r ref, n *node[V]) {
		if n.queue() == minorQueue {
			return
		}
		looked = true
		if n.expired(now) {
			coldest, heat = r, 0
		} else if heat > 0 && s.heatLocked(n) < heat {
			coldest, heat = r, s.heatLocked(n)
		}
	})
	c.budget.release(s.evictLocked(coldest, now))
	return coldest != 0, looked
}

// Warm raises the heat of key's major entry to heat, which [Cache.Hot] reported for it in another cache, or to the
// highest heat that this cache can record. Call it after the Set of an entry that was moved.
func (c *Cache[V]) Warm(key string, heat int) {
	if heat <= 0 {
		return
	}
	s, hash := c.shardOf(key)
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.findLocked(hash, key)
	if r == 0 || s.slab.node(r).queue() == minorQueue {
		return
	}
	n := s.slab.node(r)
	if more := heat - s.heatLocked(n); more > 0 {
		uses := min(more, maxUses-n.uses())
		n.setUses(n.uses() + uses)
		s.policy.sketch.add(hash, min(more-uses, maxCount))
	}
}
