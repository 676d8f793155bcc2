package lru

// This file has the rules for minor entries in a cache with Options.MinorFillsRoom. There MinorBytes is no bound, but the share
// that minor entries may take from major ones. What they have beyond that share is their surplus.
//
//	to store       while there is a surplus   otherwise
//	a major entry  evict a minor one          evict a minor one that is not in use, or else a major one
//	a minor entry  evict a minor one          evict a major one

const (
	// A new minor entry counts as in use until its shard has stored one newMinorPart of its entries. If each major entry could
	// evict it at once, even the hottest key would never get its first hit (arbitrary).
	newMinorPart = 16

	// maxMinorLooks is how many minor entries in use one eviction passes before it turns to the major ones (arbitrary).
	maxMinorLooks = 4
)

// hasSurplus reports whether the minor entries of the cache would exceed their share with so many more bytes. The share of the
// pool counts too, unless it is the cache's own bound that lacks the missing space.
func (b *budgets) hasSurplus(missing space) bool {
	return b.minor.isExceededWith(missing.minor) ||
		b.pool != nil && b.pool.minor.isExceededWith(missing.minor) && !b.all.isShort(missing.all)
}

// isExceededWith reports whether more than max would be in use with n more bytes.
func (b *budget) isExceededWith(n int64) bool { return b.used.Load()+n > b.max.Load() }

// countMinor adds n bytes to the minor entries, whatever their share is.
func (b *budgets) countMinor(n int64) {
	if n <= 0 {
		return
	}
	if b.pool != nil {
		b.pool.minor.used.Add(n)
	}
	b.minor.used.Add(n)
}

// evictByShareLocked evicts one entry of s other than keep by the table above, and returns the space that it freed. need is the
// space of the new entry, and missing the part of it that is not reserved yet. With anyKind, which is for a caller that has found
// no entry of the right kind in any shard, it takes one of the other kind.
func (c *Cache[V]) evictByShareLocked(s *shard[V], need, missing space, anyKind bool, keep ref, now int64) (freed space) {
	switch {
	case c.budget.hasSurplus(missing):
		freed = s.evictMinorLocked(keep, now)
		if !anyKind {
			return freed
		}
	case need.minor == 0:
		freed = s.evictUnusedMinorLocked(keep, now)
	}
	if freed == (space{}) {
		freed = s.evictMajorLocked(need.all, keep, now)
	}
	if freed == (space{}) && anyKind {
		freed = s.evictMinorLocked(keep, now)
	}
	return freed
}

// evictUnusedMinorLocked evicts one of the oldest minor entries if it has expired or is not in use. It returns the space that it
// freed.
//
// Unlike evictMinorLocked, it does not take a use from each entry that it passes. The queue is short, so a stream of major entries
// would wear down the counters of the hottest keys. The counters fall at the pace at which the whole shard is replaced.
func (s *shard[V]) evictUnusedMinorLocked(keep ref, now int64) space {
	ages := false
	if s.policy.minorAge += s.queues[minorQueue].n; s.policy.minorAge >= s.index.n {
		s.policy.minorAge, ages = 0, true
	}
	for range min(maxMinorLooks, s.queues[minorQueue].n) {
		r := s.oldestLocked(minorQueue, keep)
		if r == 0 {
			break
		}
		n := s.slab.node(r)
		switch {
		case n.expired(now) || n.uses() == 0 && s.stamp-n.stamp > uint32(s.index.n/newMinorPart):
			return s.evictLocked(r, now)
		case n.uses() == 0:
			return space{} // those behind it are newer
		case ages:
			n.setUses(n.uses() - 1)
			ages = false
		}
		s.moveLocked(minorQueue, r)
	}
	return space{}
}

// surplusHolder returns the cache of the pool whose minor entries have to make the missing space for an entry of m, or nil if
// there is no surplus. That may be m itself.
func (m *member) surplusHolder(missing space) *member {
	if m.budget.minor.isExceededWith(missing.minor) && !m.pool.budget.minor.isExceededWith(missing.minor) {
		return m
	}
	if m.pool.budget.minor.used.Load() == 0 {
		return nil
	}
	if m.pool.budget.minor.isExceededWith(missing.minor) {
		// The largest, so that caches which want more minor entries than fit get equal parts.
		if other := m.largestOther((*member).minorBytes); other != nil && other.minorBytes() > m.minorBytes() {
			return other
		}
		return m
	}
	return m.largestOther(func(other *member) int64 { return other.minorBytes() - other.budget.minor.max.Load() })
}

// evictMinorUntilFree evicts minor entries of this cache until so many bytes are free, or none is left.
func (c *Cache[V]) evictMinorUntilFree(bytes, now int64) {
	for c.budget.all.isShort(bytes) || c.budget.pool != nil && c.budget.pool.all.isShort(bytes) {
		evicted, notify := c.evictForOther(true, now)
		if notify != nil {
			notify()
		}
		if !evicted {
			return
		}
	}
}
