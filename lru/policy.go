package lru

import "cmp"

// This file chooses the entry to evict. Major entries are in two FIFO queues, as in S3-FIFO
// (Yang et al., SOSP 2023): new entries start in the small queue, and the main queue has
// the entries that were promoted. A hit does not move an entry. It increments a counter,
// and not even that once the counter has reached maxUses.
//
//   - An entry at the end of the small queue is promoted to the main queue if it has two
//     uses. With one use it goes back to the start of the small queue.
//   - An entry without a use is a candidate for admission, as in TinyLFU. The sketch
//     estimates how often its key and the key at the end of the main queue were requested
//     recently. The candidate must lead by more than one. Counts are halved from time to
//     time, so they can differ by one at random. Without this margin, a loop larger than the
//     cache would keep replacing entries with equally useful ones.
//   - An entry at the end of the main queue goes back to the start if its counter is above
//     0. The counter is decremented.
//
// The best size of the small queue depends on the load: loops need none, and with strong
// recency it should be nearly the whole cache. So its share adapts by the learning rule of
// ARC (Megiddo and Modha, FAST 2003). A ghost queue has the hashes of entries that were
// evicted recently, from either queue. A request for one of them shows that its queue was
// too short, and moves the share by one entry in favor of that queue. If the other queue has
// more of the ghosts, it moves the share by more, in proportion. So the share stays where the
// entries that the two queues lose are equally likely to be requested again.
//
// Entries with Terms.Protected pass through a third queue first: see protected.go.
//
// The numbers below were chosen with the traces and synthetic loads of bench/hitratio, and
// others like them, by their effect on all. A point is a hundredth of all accesses.

const (
	// maxUses is the maximum of an entry's counter. With 2, popular keys are lost: 0.3
	// points less on Zipf distributions. With 7, the main queue takes longer to evict
	// entries that are no longer used.
	maxUses = 3

	// promoteUses is the number of uses in the small queue after which an entry is promoted
	// without a comparison. With 1, keys that are requested in pairs get in: 1 point less
	// on OLTP.
	promoteUses = 2

	// admitMargin is the lead that is not enough: a candidate is admitted if its count is
	// larger than the victim's by more than this.
	admitMargin = 1

	// The share of the small queue. It starts at a tenth, as in S3-FIFO. It is at least
	// minShare or minSmallEntries, whichever is more; but that minimum is never more than a
	// tenth. With fewer entries, keys that are requested again at once are lost (half a
	// point with drifting popularity). With more, loops lose as many hits as the queue has
	// entries.
	initialShare    = 0.1
	minShare        = 1. / 128
	minSmallEntries = 8
	maxShare        = 0.95

	// A request for a key in the ghost queue moves the share by one entry, as in ARC. It
	// moves it by less while the share is below slowShare, in proportion. And the share
	// shrinks faster than it grows, by the factor shrinkLead. Both are for loops a little
	// larger than the cache: there all evicted entries return, whatever their queue, and the
	// share should stay at its minimum (3 points without the one, 3 without the other).
	slowShare  = 0.05
	shrinkLead = 1.05

	// returnUses is what a request for a key in the ghost queue adds to the sketch while
	// recency counts, which is while the share is above initialShare. ARC promotes such a
	// key at once. Half a point more where the popular keys change.
	returnUses = 4

	// In a loop much larger than the cache, no evicted entry returns while it is in the ghost
	// queue. So the share also shrinks while the small queue is idle: if fewer than one in
	// idlePart of the entries that leave it had a use or return. It shrinks by idleStep
	// entries for each entry that leaves. With twice as much, a scan costs a point more.
	idlePart = 100
	idleStep = 0.03

	// The policy checks that, and fits its tables to the number of entries, each time a
	// tenth of the entries, and at least minExits, have left the small queue.
	exitPart = 10
	minExits = 50

	// ghostPart is the divisor for the length of the ghost queue. With an eighth of the
	// entries instead of a quarter, entries that return later do not count (up to 1.6 points
	// less where recency counts). With half, it takes a loop for recency (10 points).
	ghostPart = 4

	// A victim that was spared too often in a row goes back to the start of the main queue.
	// Too often is a quarter of the number of entries, and at least minSpared. The sketch
	// confuses such a victim with a popular key. It would be spared forever, and nothing
	// behind it in the main queue would be evicted (50 points less with two loads one after
	// the other, in one run of four).
	//
	// Moving each spared victim at once would lose track of the least used entry: 1 to 2
	// points worse on all loads.
	sparedPart = 4
	minSpared  = 64

	// maxMoves is how many entries of each queue one eviction may move. After that, it
	// evicts the next one of either queue, even if that is in use.
	maxMoves = 64
)

// A policy has the state from which a shard chooses the major entries to evict.
type policy struct {
	share   float64 // of the small queue
	entries int     // when the tables were last fitted
	sketch  sketch
	ghost   ghost
	started bool // an entry was evicted; before that there is nothing to record

	// mainGhosts is the part of the ghost queue that left the main queue, as a moving
	// average over its length.
	mainGhosts float64

	// Since the tables were last fitted:
	exits int // entries at the end of the small queue
	alive int // of these, the ones with a use, and requests for such keys in the ghost queue

	victim ref // the last one that was spared
	spared int // how many times in a row

	minorAge int // see evictUnusedMinorLocked
}

// start begins recording, at the first eviction.
func (p *policy) start(entries int) {
	p.started, p.share = true, initialShare
	p.fit(entries)
}

// fit makes the tables large enough for this number of entries.
func (p *policy) fit(entries int) {
	p.entries = max(entries, 1)
	p.sketch.fit(entries)
	p.ghost.fit(p.ghosts())
}

// ghosts returns the length of the ghost queue.
func (p *policy) ghosts() int {
	return min(max(p.entries/ghostPart, 1), maxGhosts)
}

// recordMiss records a request for a key that is not in the cache.
func (p *policy) recordMiss(hash uint32) {
	if !p.started {
		return
	}
	p.sketch.add(hash, 1)
	p.recordReturn(hash)
}

// recordReturn moves the share if a key that is requested was evicted recently.
func (p *policy) recordReturn(hash uint32) {
	found, fromMain := p.ghost.take(hash, p.ghosts())
	if !found {
		return
	}
	if p.share > initialShare {
		p.sketch.add(hash, returnUses)
	}
	step := min(p.share/slowShare, 1)
	mainPart := min(max(p.mainGhosts, 0.02), 0.98) // an average of few entries may be wrong
	if fromMain {
		p.moveShare(-step * shrinkLead * max((1-mainPart)/mainPart, 1))
	} else {
		p.alive++
		p.moveShare(step * max(mainPart/(1-mainPart), 1))
	}
}

// moveShare makes the small queue longer by this number of entries, within the limits.
func (p *policy) moveShare(entries float64) {
	p.share = min(max(p.share+entries/float64(p.entries), p.leastShare()), maxShare)
}

// leastShare returns the smallest share that the small queue may have.
func (p *policy) leastShare() float64 {
	return min(max(minSmallEntries/float64(p.entries), minShare), initialShare)
}

// recordEviction adds an evicted entry to the ghost queue.
func (p *policy) recordEviction(hash uint32, fromMain bool) {
	p.ghost.add(hash, fromMain)
	one := 0.0
	if fromMain {
		one = 1
	}
	p.mainGhosts += (one - p.mainGhosts) / float64(p.ghosts())
}

// recordExit records an entry at the end of the small queue.
func (p *policy) recordExit(hash uint32, uses, entries int) {
	p.exits++
	if uses > 0 {
		p.alive++
		p.sketch.add(hash, uses)
	}
	if p.exits < max(entries/exitPart, minExits) {
		return
	}
	if p.alive*idlePart < p.exits {
		p.moveShare(-idleStep * float64(p.exits))
	}
	p.exits, p.alive = 0, 0
	p.fit(entries)
}

// countSpared counts that a victim was spared, and reports whether that was too often.
func (p *policy) countSpared(victim ref, entries int) bool {
	if p.victim != victim {
		p.victim, p.spared = victim, 0
	}
	p.spared++
	return p.spared >= max(entries/sparedPart, minSpared)
}

// evictMajorLocked removes one major entry other than keep, to make space for an entry of
// incoming bytes. It returns the space that it freed, none if there is no such entry.
func (s *shard[V]) evictMajorLocked(incoming int64, keep ref, now int64) space {
	p, small, main := &s.policy, &s.queues[smallQueue], &s.queues[mainQueue]
	switch n := s.majorLenLocked(); {
	case !p.started:
		p.start(n)
	case s.member != nil && (n > 2*p.entries || 2*n < p.entries): // the cache's share of its pool has changed much
		p.fit(n)
	}
	for moves := 0; ; moves++ {
		target := s.smallTargetLocked()
		r := s.oldestLocked(smallQueue, keep)
		if r == 0 || moves == maxMoves || small.bytes+incoming <= target && main.n > 0 {
			if v := s.victimLocked(keep, now); v != 0 && !s.hasMoreUsesLocked(v, r, now) {
				return s.evictVictimLocked(v, now)
			}
			return s.evictLocked(cmp.Or(s.oldestLocked(smallQueue, keep), s.oldestLocked(protectedQueue, keep)), now)
		}
		n := s.slab.node(r)
		switch {
		case n.expired(now):
			return s.evictLocked(r, now)
		case small.bytes-int64(n.bytes) > target && small.n > 1:
			// The small queue is too large even without this entry: its share has shrunk,
			// or this is the first eviction. The surplus moves to the main queue.
			//
			// In a pool, a cache grows and shrinks all the time. Each growth would let entries
			// into the main queue unchecked, and each shrinking would evict better ones for
			// them (5 % more misses in BenchmarkTenCaches).
			if s.member != nil && n.uses() == 0 && s.isColderThanVictimLocked(n, keep, now) {
				p.recordExit(n.hash, 0, s.majorLenLocked())
				p.recordEviction(n.hash, false)
				return s.evictLocked(r, now)
			}
			n.setUses(min(n.uses(), 1))
			s.moveLocked(mainQueue, r)
			continue
		}
		p.recordExit(n.hash, n.uses(), s.majorLenLocked())
		if n.uses() > 0 {
			to := smallQueue
			if n.uses() >= promoteUses {
				to = mainQueue
			}
			n.setUses(0)
			s.moveLocked(to, r)
			continue
		}
		if v := s.victimLocked(keep, now); v != 0 {
			w := s.slab.node(v)
			if w.expired(now) || p.sketch.count(n.hash) > p.sketch.count(w.hash)+admitMargin {
				s.moveLocked(mainQueue, r)
				return s.evictVictimLocked(v, now)
			}
			if p.countSpared(v, s.majorLenLocked()) {
				s.moveLocked(mainQueue, v)
			}
		}
		p.recordEviction(n.hash, false)
		return s.evictLocked(r, now)
	}
}

// smallTargetLocked returns how many bytes the small queue should have. The protected queue does
// the same job, and so counts towards its share.
func (s *shard[V]) smallTargetLocked() int64 {
	all, protected := float64(s.majorBytesLocked()), s.queues[protectedQueue].bytes
	target := int64(all * s.policy.share)
	if protected == 0 {
		return target
	}
	return max(target-protected, int64(all*s.policy.leastShare()))
}

func (s *shard[V]) majorLenLocked() int { return s.index.n - s.queues[minorQueue].n }

func (s *shard[V]) majorBytesLocked() int64 {
	return s.queues[smallQueue].bytes + s.queues[mainQueue].bytes + s.queues[protectedQueue].bytes
}

// hasMoreUsesLocked reports whether a victim has not expired, and has more uses than the entry at r, which may be 0. A victim
// has uses only after maxMoves entries in a row that had some, such as the hottest entries of another cache.
func (s *shard[V]) hasMoreUsesLocked(victim, r ref, now int64) bool {
	v := s.slab.node(victim)
	return r != 0 && v.uses() > s.slab.node(r).uses() && !v.expired(now)
}

// isColderThanVictimLocked reports whether an entry was requested less often than the next one to evict from the main queue.
func (s *shard[V]) isColderThanVictimLocked(n *node[V], keep ref, now int64) bool {
	v := s.victimLocked(keep, now)
	return v != 0 && !s.slab.node(v).expired(now) && s.policy.sketch.count(n.hash) < s.policy.sketch.count(s.slab.node(v).hash)
}

// evictVictimLocked removes the entry at v, which is in the main queue.
func (s *shard[V]) evictVictimLocked(v ref, now int64) space {
	if n := s.slab.node(v); !n.expired(now) {
		s.policy.recordEviction(n.hash, true)
	}
	return s.evictLocked(v, now)
}

// victimLocked returns the next major entry to evict from the main queue, or 0 if it has
// none but keep.
func (s *shard[V]) victimLocked(keep ref, now int64) ref {
	return s.secondChanceLocked(mainQueue, keep, now)
}

// secondChanceLocked returns the first entry, from the end of a queue, that has expired or
// has a counter of 0. It decrements the counters of the entries before it, and moves them to
// the start of the queue.
func (s *shard[V]) secondChanceLocked(id queueID, keep ref, now int64) ref {
	for moves := 0; ; moves++ {
		r := s.oldestLocked(id, keep)
		if r == 0 {
			return 0
		}
		n := s.slab.node(r)
		if n.uses() == 0 || n.expired(now) || moves == maxMoves {
			return r
		}
		n.setUses(n.uses() - 1)
		if id == mainQueue {
			s.policy.sketch.add(n.hash, 1)
		}
		s.moveLocked(id, r)
	}
}

// evictMinorLocked removes one minor entry other than keep and returns the space that it
// freed, none if there is no such entry. Minor entries are few and have short TTLs, so a
// second chance is enough (the CLOCK algorithm, Corbató 1968).
func (s *shard[V]) evictMinorLocked(keep ref, now int64) space {
	return s.evictLocked(s.secondChanceLocked(minorQueue, keep, now), now)
}

// evictLocked removes the entry at r to make space. It does nothing if r is 0.
func (s *shard[V]) evictLocked(r ref, now int64) space {
	switch {
	case r == 0:
		return space{}
	case s.slab.node(r).expired(now):
		return s.removeLocked(r, Expired)
	}
	if n := s.slab.node(r); s.member != nil && n.queue() != minorQueue {
		s.member.noteEviction(n.hash, n.bytes, s.heatLocked(n) > 1, now)
	}
	if s.hooks != nil {
		s.tellHooksLocked(r)
	}
	return s.removeLocked(r, Evicted)
}
