package lru

// This file keeps new entries with Terms.Protected. The policy of policy.go admits a new entry only if its key is requested more
// often than an older one. That is right for a value that was just loaded for a request. But a one-time code or a session is
// written first, and its reader comes later.
//
// So such entries begin in a FIFO queue of their own, like the window of W-TinyLFU. Nothing is evicted from it. An entry that newer
// ones push out of it goes on to the small queue, and has to earn its place like any other. So a flood of writes does not displace
// the entries that are being read, and a program that writes after each miss keeps most of the benefit of admission.
//
// Letting these entries skip admission would be simpler, but costs such a program 2 to 21 points of hit ratio on the synthetic
// loads of bench/hitratio. Letting them win ties costs twice as much as this, and evicts keys that are read only now and then.

const (
	// protectedPart is the divisor for the share of the protected queue. The newest fifth of a cache's entries should stay, although
	// minor entries may have an eighth of the cache, and the keys do not spread evenly over the shards.
	protectedPart = 3

	// protectedHeat is added to the heat of an entry in the protected queue. When entries move between full caches, a new one then
	// displaces an old one that was read once, and is not displaced by it.
	protectedHeat = 2
)

// protectLocked makes the major entry at r the newest of the protected queue, and moves the oldest ones out if there are too many.
func (s *shard[V]) protectLocked(r ref) {
	s.moveLocked(protectedQueue, r)
	next := smallQueue
	if !s.policy.started { // the first evictions would move them to the main queue, and forget their uses
		next = mainQueue
	}
	q, limit := &s.queues[protectedQueue], s.majorBytesLocked()/protectedPart
	for moves := 0; q.bytes > limit && q.n > 1 && moves < maxMoves; moves++ {
		s.moveLocked(next, q.oldest)
	}
}

// learnFromMiss tells the policy of a request for a key that has no entry. Otherwise the policy learns of a miss when the key is
// stored again, and a value that cannot be loaded never is. So new entries stay longer if their readers come too late
// (TestProtectedEntriesStayLongerIfReadersComeLate).
//
// A Get does not wait for that: if another call has the shard, the policy does without this miss.
//
// The pool learns of it too, or it would take such a cache for worthless, and shrink it to its floor
// (TestNewSetsSurviveBesideBusyCacheOfTheSameNode).
func (c *Cache[V]) learnFromMiss(s *shard[V], hash uint32, now int64) {
	if m := c.member; m != nil && !m.ghosts.isEmpty() {
		m.ghosts.noteSet(hash, m.pool.turn(now))
	}
	if s.mu.TryLock() {
		s.policy.recordReturn(hash)
		s.mu.Unlock()
	}
}
