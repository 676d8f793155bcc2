package lru

import (
	"math"
	"sync/atomic"
)

// This file counts bytes. It computes an entry's charge and reserves space for it, by
// evicting entries from its own shard or from all of them. The caller uses the reserved
// space or releases it.

const (
	// maxLocalEvictions is how many entries an insertion may evict from its own shard
	// before it goes on to all shards in rotation; arbitrary. Space for an entry of average
	// size takes one or two. Without a limit, one large value would empty its shard,
	// including recently used entries, while older ones stay in other shards.
	maxLocalEvictions = 8

	// maxEmptyRounds is how many rounds through all shards may find nothing to evict before
	// gatherLocked and shrinkLocked give up; arbitrary. One round can find nothing while other calls
	// move bytes from the shards ahead of it to those behind it. That is unlikely to happen
	// several times in a row.
	maxEmptyRounds = 8

	// shrinkStep is about how many entries Resize evicts before it lets other calls gather space, and sends its notifications. That
	// takes about a millisecond.
	shrinkStep = 2048
)

// maxCharge is the largest charge of one entry: a node stores it in 32 bits.
const maxCharge = math.MaxUint32

// charge returns the charge of an entry. If it exceeds an int64, that is math.MaxInt64,
// which fits no cache.
func charge(key string, size int64) int64 {
	fixed := int64(len(key)) + Overhead
	return fixed + min(max(size, 0), math.MaxInt64-fixed)
}

// A space is a number of bytes in each of the two budgets. A minor entry uses the same
// number in both, a major one only the first.
type space struct{ all, minor int64 }

func spaceFor(bytes int64, minor bool) space {
	if minor {
		return space{bytes, bytes}
	}
	return space{bytes, 0}
}

func (a space) plus(b space) space  { return space{a.all + b.all, a.minor + b.minor} }
func (a space) minus(b space) space { return space{a.all - b.all, a.minor - b.minor} }
func (a space) min(b space) space   { return space{min(a.all, b.all), min(a.minor, b.minor)} }
func (a space) max(b space) space   { return space{max(a.all, b.all), max(a.minor, b.minor)} }

// A budget is a maximum number of bytes. It is never exceeded, except while Resize makes it
// smaller.
type budget struct {
	max atomic.Int64 // changed only by Resize

	// used is the part of max that is in use by entries, reserved by calls that are about
	// to insert one, or reserved by at most one running gatherLocked. It is increased before an
	// entry is added or grows, and decreased after one is removed or shrinks. So it is
	// never less than the sum over the entries.
	used atomic.Int64
}

// reserve reserves the free bytes, up to most. It reserves nothing if fewer than least are
// free, or if most is 0 or less. It returns the number of bytes it reserved.
func (b *budget) reserve(least, most int64) int64 {
	if most <= 0 {
		return 0
	}
	for {
		used := b.used.Load()
		n := min(most, b.max.Load()-used)
		if n < least {
			return 0
		}
		if b.used.CompareAndSwap(used, used+n) {
			return n
		}
	}
}

// release releases n bytes. It does nothing if n is 0 or less.
func (b *budget) release(n int64) {
	if n > 0 {
		b.used.Add(-n)
	}
}

// isShort reports whether fewer than n bytes are free. It is false if n is 0 or less.
func (b *budget) isShort(n int64) bool { return n > 0 && b.used.Load()+n > b.max.Load() }

// missing returns how many more bytes would have to be free for n bytes.
func (b *budget) missing(n int64) int64 { return max(b.used.Load()+n-b.max.Load(), 0) }

// The budgets of a cache or of a [Pool]: one for all entries, and one within it for the minor ones.
type budgets struct {
	all, minor budget

	// pool has the budgets of the cache's Pool, or is nil. Space is reserved there first and released there last, so that
	// the caches together never count more bytes than the pool.
	pool *budgets

	// minorFillsRoom says that minor only counts, and may be exceeded, here and in the pool: see spare.go.
	minorFillsRoom bool
}

// reserve reserves need in all budgets, or nothing. It returns the part of need that is
// not free, or zero if it succeeded. Parts of need that are 0 or less need no space.
func (b *budgets) reserve(need space) (short space) {
	if b.minorFillsRoom && need.minor > 0 {
		if short = b.reserve(space{all: need.all}); short == (space{}) {
			b.countMinor(need.minor)
		}
		return short
	}
	if b.pool == nil {
		return b.reserveOwn(need)
	}
	if b.minor.isShort(need.minor) { // first, as in reserveOwn: the caller then evicts a minor entry, which may be enough
		return space{minor: need.minor}
	}
	if short = b.pool.reserveOwn(need); short != (space{}) {
		return short
	}
	if short = b.reserveOwn(need); short != (space{}) {
		b.pool.release(need)
	}
	return short
}

func (b *budgets) reserveOwn(need space) (short space) {
	if need.minor > 0 && b.minor.reserve(need.minor, need.minor) == 0 {
		return space{minor: need.minor}
	}
	if need.all > 0 && b.all.reserve(need.all, need.all) == 0 {
		b.minor.release(need.minor)
		return space{all: need.all}
	}
	return space{}
}

// reserveFree reserves the free part of most.
func (b *budgets) reserveFree(most space) space {
	if b.minorFillsRoom && most.minor > 0 {
		got := b.reserveFree(space{all: most.all})
		if got.all == most.all { // only then, so that the caller can tell whether its entry would be a surplus
			b.countMinor(most.minor)
			got.minor = most.minor
		}
		return got
	}
	if b.pool != nil {
		most = b.pool.reserveFree(most)
	}
	got := space{b.all.reserve(0, most.all), b.minor.reserve(0, most.minor)}
	if b.pool != nil {
		b.pool.release(most.minus(got))
	}
	return got
}

// release releases the parts of r that are more than 0.
func (b *budgets) release(r space) {
	b.all.release(r.all)
	b.minor.release(r.minor)
	if b.pool != nil {
		b.pool.release(r)
	}
}

// reserveForLocked is reserveLocked, but evicts nothing for an oversized entry.
func (c *Cache[V]) reserveForLocked(s *shard[V], isOversized bool, need space, keep ref, now int64) bool {
	if isOversized {
		return c.budget.reserve(need.max(space{})) == space{}
	}
	return c.reserveLocked(s, need, keep, now)
}

// reserveLocked reserves need, or nothing, and reports whether it did. To make space it
// evicts a few entries of s, but not keep.
//
// Only a minor entry needs bytes of the minor budget. For it, minor entries are evicted
// while MinorBytes would be exceeded, and major ones after that. For a major entry, minor
// entries are evicted as long as the cache has any. If they are all in other shards, only
// gatherLocked can evict them, and reserveLocked returns false. The same holds if another cache
// of the pool has to make the space. With MinorFillsRoom, spare.go chooses the entries.
//
// The space of evicted entries stays reserved for the new one, so that most insertions do not
// write to the budgets, which all processors share.
func (c *Cache[V]) reserveLocked(s *shard[V], need space, keep ref, now int64) bool {
	need = need.max(space{})
	var have space
	for evictions := 0; ; evictions++ {
		short := c.budget.reserve(need.minus(have))
		if short == (space{}) {
			return true
		}
		if evictions == maxLocalEvictions || evictions == 0 && c.member != nil && c.member.chooseDonor(need, c.Bytes()).member != nil {
			break
		}
		var freed space
		switch {
		case c.budget.minorFillsRoom:
			freed = c.evictByShareLocked(s, need, need.minus(have), false, keep, now)
		case short.minor > 0 || need.minor <= 0 && c.budget.minor.used.Load() > 0:
			freed = s.evictMinorLocked(keep, now)
		default:
			freed = s.evictMajorLocked(need.all, keep, now)
		}
		if freed == (space{}) {
			break
		}
		have = have.plus(freed)
		c.budget.release(have.minus(need)) // the evicted entries may have been larger than the new one
		have = have.min(need)
	}
	c.budget.release(have)
	return false
}

// gatherLocked reserves need, or nothing, and reports whether it did. It reserves free bytes and
// evicts one entry from each shard in turn, starting after the shard home. It chooses minor
// or major entries as reserveLocked does, but never keep, which is a node of the shard
// home. In a pool, other caches may have to make the space instead.
//
// gatherLocked keeps what it has reserved until it has enough. So each eviction brings it closer,
// and small insertions cannot starve a large one. The caller holds c.gatherMu until the
// bytes are part of an entry, and sends the notifications after unlocking it. No part of
// need may be negative.
func (c *Cache[V]) gatherLocked(need space, home int, keep ref, now int64) (ok bool, pending []notification[V]) {
	if need.all > c.budget.all.max.Load() || need.minor > c.budget.minor.max.Load() {
		return false, nil // the entry is oversized, or Resize has lowered the bound: evicting everything would not help
	}
	var have space
	if c.member != nil {
		c.member.pool.gatherMu.Lock()
		defer c.member.pool.gatherMu.Unlock()
		have, pending = c.gatherFromPoolLocked(need, have, c.Bytes(), pending, now)
	}
	withoutMinor := 0 // how many shards in a row had no minor entry to evict
	for empty, next := 0, home+1; empty < maxEmptyRounds*len(c.shards); next++ {
		if c.member != nil && empty == 2*len(c.shards) { // neither minor nor major entries are left here
			have, pending = c.gatherFromPoolLocked(need, have, 0, pending, now)
		}
		got := c.budget.reserveFree(need.minus(have))
		have = have.plus(got)
		if have == need {
			return true, pending
		}

		at := next & (len(c.shards) - 1)
		s := &c.shards[at]
		kept := ref(0)
		if at == home {
			kept = keep
		}
		var freed space
		s.mu.Lock()
		if c.budget.minorFillsRoom {
			freed = c.evictByShareLocked(s, need, need.minus(have), empty >= len(c.shards), kept, now)
		} else {
			freed = c.evictMinorFirstLocked(s, need, have, &withoutMinor, kept, now)
		}
		pending = append(pending, s.takePendingLocked()...)
		s.mu.Unlock()

		have = have.plus(freed)
		c.budget.release(have.minus(need)) // the last evicted entry may have been larger than the missing part
		have = have.min(need)
		empty++
		if got != (space{}) || freed != (space{}) {
			empty = 0
		}
	}
	c.budget.release(have)
	return false, pending
}

// evictMinorFirstLocked evicts one entry of s for gatherLocked, in a cache without MinorFillsRoom. It updates withoutMinor.
func (c *Cache[V]) evictMinorFirstLocked(s *shard[V], need, have space, withoutMinor *int, keep ref, now int64) (freed space) {
	if need.minor == 0 || have.minor < need.minor {
		freed = s.evictMinorLocked(keep, now)
	}
	*withoutMinor++
	if freed.minor > 0 {
		*withoutMinor = 0
	}
	// The minor budget may be reserved for an entry that is not stored yet, or used by
	// keep. So after a full round without a minor entry, continue as if there were
	// none.
	if freed == (space{}) && have.minor == need.minor &&
		(need.minor > 0 || *withoutMinor >= len(c.shards) || c.budget.minor.used.Load() == 0) {
		freed = s.evictMajorLocked(0, keep, now)
	}
	return freed
}

// gatherFromPoolLocked adds to have as much of need as is free, or as other caches of the pool have to give, and appends to
// pending. evictable is how many bytes this cache could free itself.
func (c *Cache[V]) gatherFromPoolLocked(need, have space, evictable int64, pending []notification[V], now int64) (space, []notification[V]) {
	var from donor // stays for the whole entry: a large one would otherwise never get more than a donor's quota
	for failures := 0; failures < maxEmptyRounds; {
		if have = have.plus(c.budget.reserveFree(need.minus(have))); have == need {
			break
		}
		missing := need.minus(have)
		if from.member == nil || from.minorOnly || c.budget.pool.minor.isShort(missing.minor) {
			if from = c.member.chooseDonor(missing, evictable); from.member == nil {
				break
			}
		}
		evicted, notify := from.member.cache.evictForOther(from.minorOnly, now)
		if notify != nil {
			pending = append(pending, notification[V]{ofOtherCache: notify})
		}
		if evicted {
			from.member.given.Add(1)
		} else {
			from = donor{}
			failures++
		}
	}
	return have, pending
}

// evictForOther implements [pooled].
func (c *Cache[V]) evictForOther(minorOnly bool, now int64) (evicted bool, notify func()) {
	order := [...]bool{true, false}
	if c.budget.minorFillsRoom { // minor entries that are in use go last
		order = [...]bool{false, true}
	}
	for _, minor := range order {
		if minor && c.budget.minor.used.Load() == 0 || !minor && minorOnly {
			continue
		}
		for range c.shards {
			s := &c.shards[int(c.nextToEvict.Add(1))&(len(c.shards)-1)]
			var freed space
			s.mu.Lock()
			switch {
			case minor:
				freed = s.evictMinorLocked(0, now)
			case c.budget.minorFillsRoom:
				freed = c.evictByShareLocked(s, space{}, space{}, false, 0, now)
			default:
				freed = s.evictMajorLocked(0, 0, now)
			}
			c.budget.release(freed)
			pending := s.takePendingLocked()
			s.mu.Unlock()
			if freed == (space{}) {
				continue
			}
			if pending != nil {
				notify = func() { c.notify(pending) }
			}
			return true, notify
		}
	}
	return false, nil
}

// shrinkLocked evicts entries from each shard in turn until the budgets are not exceeded, minor
// entries first. It locks each shard at least once. A call that has read the old bound
// makes its reservation before it unlocks its shard, so shrinkLocked sees it.
//
// After shrinkStep evictions it returns false, and has to be called again. It first finishes its round: the first shards would
// otherwise lose more than the others, also entries in use.
func (c *Cache[V]) shrinkLocked(now int64) (isDone bool, pending []notification[V]) {
	all, minor := &c.budget.all, &c.budget.minor
	over := func(b *budget) bool { return b.isExceededWith(0) && (b == all || !c.budget.minorFillsRoom) }
	evicted := 0
	for empty, next := 0, 0; empty < maxEmptyRounds*len(c.shards); next++ {
		if next >= len(c.shards) && !over(all) && !over(minor) {
			break
		}
		at := next & (len(c.shards) - 1)
		if at == 0 && evicted >= shrinkStep {
			return false, pending
		}
		s := &c.shards[at]
		var freed space
		s.mu.Lock()
		if over(all) || over(minor) {
			freed = s.evictMinorLocked(0, now)
		}
		if freed == (space{}) && over(all) && (minor.used.Load() == 0 || empty >= len(c.shards)) {
			freed = s.evictMajorLocked(0, 0, now)
		}
		pending = append(pending, s.takePendingLocked()...)
		s.mu.Unlock()
		c.budget.release(freed)
		empty++
		if freed != (space{}) {
			empty = 0
			evicted++
		}
	}
	return true, pending
}
