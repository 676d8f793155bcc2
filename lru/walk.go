package lru

import (
	"iter"
	"slices"
)

// This file iterates over all entries while other calls use the cache. It copies a few
// pages at a time under the shard's mutex, and calls back without it. Nodes never move, so
// an entry that stays in the cache is visited exactly once.

// walkPages is how many pages are copied at once: up to 992 entries, which takes about
// 20 µs.
const walkPages = 32

// An Entry is a key with its value and its attributes.
type Entry[V any] struct {
	Key   string
	Value V
	Terms Terms
}

// A visited entry is a copy that walk made.
type visited[V any] struct {
	Entry[V]
	at    ref
	stamp uint32
	rank  int
}

// walk calls yield for the entries of a shard that want selects, until yield returns false.
// It reports whether it got to the end. The shard is locked during want and not during
// yield.
func (c *Cache[V]) walk(s *shard[V], want func(r ref, n *node[V]) bool, yield func(visited[V]) bool) bool {
	var batch []visited[V]
	for page := uint32(1); page != 0; {
		clear(batch) // releases the values of the last pages
		batch = batch[:0]
		s.mu.Lock()
		page = s.slab.each(page, walkPages, func(r ref, n *node[V]) {
			if want(r, n) {
				batch = append(batch, visited[V]{
					Entry: Entry[V]{s.slab.key(r), n.v, s.termsLocked(r)},
					at:    r, stamp: n.stamp, rank: s.rankLocked(n),
				})
			}
		})
		s.mu.Unlock()
		for _, f := range batch {
			if !yield(f) {
				return false
			}
		}
	}
	return true
}

// All iterates over the entries that have not expired at now, in no particular order. It
// does not count as a use. No lock is held while the loop's body runs, so the body may call
// the cache. It may see an entry that has just been removed, and may miss one that was
// added during the iteration.
func (c *Cache[V]) All(now int64) iter.Seq2[string, V] {
	return func(yield func(string, V) bool) {
		for i := range c.shards {
			fresh := func(_ ref, n *node[V]) bool { return !n.expired(now) }
			if !c.walk(&c.shards[i], fresh, func(f visited[V]) bool { return yield(f.Key, f.Value) }) {
				return
			}
		}
	}
}

// RemoveFunc removes the entries for which f returns true, expired or not, and returns
// their number. No lock is held while f runs, so f may call the cache. An entry stays if
// its value has changed since f saw it.
func (c *Cache[V]) RemoveFunc(f func(key string, v V) bool) int {
	removed := 0
	for i := range c.shards {
		s := &c.shards[i]
		all := func(ref, *node[V]) bool { return true }
		c.walk(s, all, func(e visited[V]) bool {
			if f(e.Key, e.Value) && c.removeUnchanged(s, e) {
				removed++
			}
			return true
		})
	}
	return removed
}

// RemoveExpired removes the entries that have expired at now. It looks at all entries, a few at a
// time, and other calls may use the cache meanwhile. Only a cache that rarely gets a Set needs it,
// because each Set removes some expired entries too.
func (c *Cache[V]) RemoveExpired(now int64) {
	var expired []ref
	for i := range c.shards {
		s := &c.shards[i]
		for page := uint32(1); page != 0; {
			expired = expired[:0]
			s.mu.Lock()
			page = s.slab.each(page, walkPages, func(r ref, n *node[V]) {
				if n.expired(now) {
					expired = append(expired, r)
				}
			})
			var freed space
			for _, r := range expired { // not in each, because a removal may release a page
				freed = freed.plus(s.removeLocked(r, Expired))
			}
			c.budget.release(freed)
			c.unlockAndNotify(s)
		}
	}
}

// RemovePrefix removes the entries whose keys begin with prefix, and returns their number. Other calls
// may use the cache meanwhile. An entry that is added during the call may stay.
func (c *Cache[V]) RemovePrefix(prefix string) int {
	removed := 0
	for i := range c.shards {
		s := &c.shards[i]
		wanted := func(r ref, _ *node[V]) bool { return s.slab.hasPrefix(r, prefix) }
		c.walk(s, wanted, func(e visited[V]) bool {
			if c.Remove(e.Key) {
				removed++
			}
			return true
		})
	}
	return removed
}

// KeysFunc iterates over the keys for which match returns true, expired or not, in no particular
// order. It copies only those keys, and so is several times faster than [Cache.All]. match runs
// with a shard locked: it must be fast, must not call the cache, and must neither keep nor change
// its argument. No lock is held while the loop's body runs. A key that is added during the
// iteration may be missed.
func (c *Cache[V]) KeysFunc(match func(key []byte) bool) iter.Seq[string] {
	return func(yield func(string) bool) {
		var key []byte
		for i := range c.shards {
			s := &c.shards[i]
			wanted := func(r ref, _ *node[V]) bool {
				key = s.slab.appendKey(key[:0], r)
				return match(key)
			}
			if !c.walk(s, wanted, func(e visited[V]) bool { return yield(e.Key) }) {
				return
			}
		}
	}
}

// removeUnchanged removes an entry if its value has not changed since e was copied.
func (c *Cache[V]) removeUnchanged(s *shard[V], e visited[V]) bool {
	s.mu.Lock()
	defer c.unlockAndNotify(s)
	if n := s.slab.lookup(e.at); n == nil || n.stamp != e.stamp {
		return false
	}
	c.budget.release(s.removeLocked(e.at, Removed))
	return true
}

// ranks is the number of values that rankLocked can return.
const ranks = (maxCount+maxUses+protectedHeat+1)*(maxUses+1) + maxUses + 1

// rankLocked orders entries by their recent use. Minor entries are below all major ones. Of
// two entries with the same heat, the one with more uses in its own counter was used later,
// and has the higher rank.
func (s *shard[V]) rankLocked(n *node[V]) int {
	if n.queue() == minorQueue {
		return n.uses()
	}
	return (1+s.heatLocked(n))*(maxUses+1) + n.uses()
}

// heatOf returns the heat of a major entry with this rank.
func heatOf(rank int) int { return rank/(maxUses+1) - 1 }

// Hottest returns up to n unexpired entries that are most likely to be requested again, the
// most likely first. Minor entries come after all others. Hottest does not count as a use.
// It reads the entries a few at a time, so that other calls do not wait long. It may miss
// changes that happen meanwhile.
func (c *Cache[V]) Hottest(n int, now int64) []Entry[V] {
	return c.HottestOf(n, now, func(string, V) bool { return true })
}

// HottestOf is like [Cache.Hottest], but considers only entries for which wanted returns
// true. No lock is held while wanted runs. It is not called for entries that are too cold.
func (c *Cache[V]) HottestOf(n int, now int64, wanted func(key string, v V) bool) []Entry[V] {
	if n <= 0 {
		return nil
	}
	h := hottest[V]{room: n}
	for i := range c.shards {
		s := &c.shards[i]
		c.walk(s, func(_ ref, n *node[V]) bool { return !n.expired(now) && h.accepts(s.rankLocked(n)) }, func(f visited[V]) bool {
			if h.accepts(f.rank) && wanted(f.Key, f.Value) {
				h.add(f)
			}
			return true
		})
	}
	slices.Reverse(h.byRank[:])
	return slices.Concat(h.byRank[:]...)
}

// hottest has the hottest entries seen so far. To collect and sort all entries instead takes
// 8 s for two million of them, and half as much memory as the cache.
type hottest[V any] struct {
	byRank  [ranks][]Entry[V]
	room    int // for more entries
	coldest int // rank of the coldest entry, once there is no room
}

// accepts reports whether an entry with this rank belongs to the hottest.
func (h *hottest[V]) accepts(rank int) bool { return h.room > 0 || rank > h.coldest }

// add adds an entry that accepts has accepted. It replaces the coldest one if there is no
// room.
func (h *hottest[V]) add(f visited[V]) {
	h.byRank[f.rank] = append(h.byRank[f.rank], f.Entry)
	if h.room > 0 {
		h.room--
	} else {
		cold := h.byRank[h.coldest]
		h.byRank[h.coldest] = slices.Delete(cold, len(cold)-1, len(cold))
	}
	for h.room == 0 && len(h.byRank[h.coldest]) == 0 {
		h.coldest++
	}
}
