package lru

import (
	"cmp"
	"iter"
	"math/rand/v2"
	"slices"
)

// This file lets entries move from one cache to another with their heat: the number of their recent requests, as
// far as the policy knows it. A plain Set would store an entry as one that was never used, and a full cache
// would evict it first.

const (
	// A search for colder entries gives up once it has seen maxSamples pages without one, and searchFactor times the bytes
	// that it needs. With 8 it finds one nearly always while a hundredth of the entries are colder. The factor lets the search
	// take longer for a large entry (arbitrary).
	maxSamples   = 8
	searchFactor = 32

	// The search is over when it has found choiceFactor times the bytes that it needs, so that it can choose the coldest of
	// them (arbitrary).
	choiceFactor = 4

	// pageStride is the distance between the pages that are searched, because neighboring pages have entries of the same age. It
	// is a prime that is larger than any number of pages, so that no page comes twice.
	pageStride = 1<<31 - 1
)

// Hot iterates over the major entries that have not expired at now and whose heat is at least minHeat, in no particular
// order. It yields each entry with its heat, which is an estimate of how often the entry was requested recently: from 0
// to 3 in a cache that has never been full, and up to 18 otherwise. A protected entry has 2 more. Like [Cache.All], Hot holds no
// lock while the loop's body runs, and its memory use does not grow with the number of entries.
//
// Hot, [Cache.MakeRoom] and [Cache.Warm] are for moving entries from one cache to another without displacing more
// popular ones.
func (c *Cache[V]) Hot(minHeat int, now int64) iter.Seq2[Entry[V], int] {
	return c.HotFunc(minHeat, now, nil)
}

// HotFunc is like [Cache.Hot], but yields only the entries for whose keys match returns true. It copies only those entries,
// and so is several times faster if they are few. match runs with a shard locked: it must be fast, must not call the cache,
// and must neither keep nor change its argument. A nil match selects all keys.
func (c *Cache[V]) HotFunc(minHeat int, now int64, match func(key []byte) bool) iter.Seq2[Entry[V], int] {
	return func(yield func(Entry[V], int) bool) {
		var key []byte
		for i := range c.shards {
			s := &c.shards[i]
			isHot := func(r ref, n *node[V]) bool {
				if n.queue() == minorQueue || n.expired(now) || minHeat > 0 && s.heatLocked(n) < minHeat {
					return false
				}
				if match == nil {
					return true
				}
				key = s.slab.appendKey(key[:0], r)
				return match(key)
			}
			if !c.walk(s, isHot, func(f visited[V]) bool { return yield(f.Entry, heatOf(f.rank)) }) {
				return
			}
		}
	}
}

// heatLocked returns the heat of a major entry. Its own counter has the uses that the sketch has not counted yet.
func (s *shard[V]) heatLocked(n *node[V]) int {
	heat := s.policy.sketch.count(n.hash) + n.uses()
	if n.queue() == protectedQueue {
		heat += protectedHeat
	}
	return heat
}

// MakeRoom makes space for a major entry that comes from another cache, and reports whether the entry is worth a Set.
// size is the entry's Terms.Size, and heat is what [Cache.Hot] reported for it. If the cache is full, MakeRoom evicts
// entries that have expired or have less heat. If there are too few of those, it evicts nothing and returns false. It
// reserves nothing, so a concurrent Set may take the space.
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
	s, hash := c.shardOf(key)
	s.mu.Lock()
	replaced := s.chargedLocked(s.findLocked(hash, key))
	s.mu.Unlock()
	growth := need - (replaced.all - replaced.minor)

	// First all victims are chosen, and only then evicted.
	missing := c.budget.all.missing(growth - c.MinorBytes())
	var missingInPool int64
	usesPool := false // the pool lacks more than the cache's own bound, and no other cache has to give that
	if c.member != nil && c.budget.pool.all.missing(growth-c.MinorBytes()) > missing {
		c.member.pool.advance(now)
		if usesPool = c.member.majorDonor(growth, c.Bytes()) == nil; usesPool {
			missingInPool = c.budget.pool.all.missing(growth - c.budget.pool.minor.used.Load())
		}
	}
	own := c.findColder(max(missing, missingInPool), heat, now)
	if own.bytes < missing {
		return false
	}
	if own.bytes < missingInPool && !c.member.evictColderOfOther(missingInPool-own.bytes, heat, now) {
		return false
	}
	c.evictVictims(own, now)
	if c.budget.minorFillsRoom { // the Set would spare those that are in use
		c.evictMinorUntilFree(growth, now)
	}
	if usesPool {
		c.member.evictMinorOfOthers(growth, now)
	}
	return true
}

// victims are entries of one cache that were chosen for eviction. They may have left the cache since.
type victims struct {
	all   []victim
	bytes int64 // their sum
}

type victim struct {
	shard, heat  int
	at           ref
	stamp, bytes uint32 // as in the node
}

// findColder implements [pooled].
func (c *Cache[V]) findColder(missing int64, heat int, now int64) victims {
	if missing <= 0 {
		return victims{}
	}
	var found victims
	var seenBytes int64
	emptyHanded, start := 0, uint64(rand.Uint32())
	for step, exhausted := uint64(0), 0; exhausted < len(c.shards) && found.bytes < choiceFactor*missing; step++ {
		shards, before := uint64(len(c.shards)), found.bytes
		seen, ok := c.searchPage(int((start+step)%shards), start, step/shards, heat, now, &found)
		if !ok { // a cache of few large entries has empty shards
			exhausted++
			continue
		}
		exhausted, seenBytes = 0, seenBytes+seen
		if seen == 0 || found.bytes > before {
			continue
		}
		// With a heat of 0 only expired entries are colder, and those are rare.
		if emptyHanded++; heat <= 0 || emptyHanded >= maxSamples && seenBytes >= searchFactor*missing {
			break
		}
	}
	return found.coldest(missing)
}

// searchPage adds the major entries of one page to found, if they have expired or have less than a heat. The page is the
// nth of its shard, in an order that start determines. seen is the sum of the page's major entries, and ok is false if the
// shard has no nth page.
func (c *Cache[V]) searchPage(shard int, start, nth uint64, heat int, now int64, found *victims) (seen int64, ok bool) {
	s := &c.shards[shard]
	s.mu.Lock()
	defer s.mu.Unlock()
	pages := uint64(max(len(s.slab.pages)-1, 0)) // page 0 is never used
	if nth >= pages {
		return 0, false
	}
	s.slab.each(uint32(1+(start/maxShards+nth*pageStride)%pages), 1, func(r ref, n *node[V]) {
		if n.queue() == minorQueue {
			return
		}
		seen += int64(n.bytes)
		v := victim{shard: shard, heat: -1, at: r, stamp: n.stamp, bytes: n.bytes}
		if !n.expired(now) {
			if v.heat = s.heatLocked(n); v.heat >= heat {
				return
			}
		}
		found.all, found.bytes = append(found.all, v), found.bytes+int64(v.bytes)
	})
	return seen, true
}

// coldest returns the coldest victims that together have so many bytes, or all if they have fewer.
func (vs victims) coldest(bytes int64) victims {
	slices.SortFunc(vs.all, func(a, b victim) int { return cmp.Compare(a.heat, b.heat) })
	var chosen victims
	for i := 0; i < len(vs.all) && chosen.bytes < bytes; i++ {
		chosen = victims{vs.all[:i+1], chosen.bytes + int64(vs.all[i].bytes)}
	}
	return chosen
}

// evictVictims implements [pooled].
func (c *Cache[V]) evictVictims(vs victims, now int64) {
	for _, v := range vs.all {
		s := &c.shards[v.shard]
		s.mu.Lock()
		if n := s.slab.lookup(v.at); n != nil && n.stamp == v.stamp {
			c.budget.release(s.evictLocked(v.at, now))
		}
		c.unlockAndNotify(s)
	}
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
	// The entry is promoted at once. Moved entries flood the small queue, whose surplus goes to the main queue with one use at
	// most. The hottest entries arrive first, so they would be evicted first (TestWarmedEntriesOutliveColderOnesThatCameLater).
	if n.queue() == smallQueue && n.uses() >= promoteUses {
		s.moveLocked(mainQueue, r)
	}
}
