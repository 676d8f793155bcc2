package lru

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"sync/atomic"
)

// This file finds the keys that callers request most. The counters of the entries cannot tell: they
// stop at maxUses, which a key with ten Gets reaches like one with a million. So the cache remembers
// which keys some of the last hits were for.

const (
	// sampleShift selects one hit in 32. That costs a hit less than can be measured, and a cache with
	// few requests still has samples soon.
	sampleShift = 64 - 5

	// samples is how many hits are remembered. A key with a twentieth of the hits has 13 of them, give
	// or take 4 (arbitrary).
	samples = 256

	// spread is 2^64 divided by the golden ratio. The multiples of it are spread evenly, but not
	// periodically. If every 32nd hit was selected, and callers requested four keys in turn, all samples
	// would be of one key.
	spread = 0x9e3779b97f4a7c15
)

// A sampler has the shards and hashes of the keys that some hits were for. A sample replaces any other
// one, so that processors do not have to agree on the next place.
type sampler struct {
	hits [samples]atomic.Uint64
}

// isHit is set in each sample, so that none is 0.
const isHit = 1 << 63

// selects reports whether a hit is a sample. Each queue of each stripe begins at another point of the
// sequence. Otherwise those with a few hits would have no samples.
func selects(hit int64, id queueID, stripe int) bool {
	return (uint64(hit)+uint64(stripe)<<8+uint64(id)<<20)*spread>>sampleShift == 0
}

// add replaces a random sample. With a place that follows from the number of the hit, one of two equally
// busy shards could always replace the samples of the other.
func (s *sampler) add(shard int, hash uint32) {
	s.hits[rand.IntN(samples)].Store(isHit | uint64(shard)<<32 | uint64(hash))
}

// A HotKey is a key that many of the recent Gets were for.
type HotKey struct {
	Key   string
	Share float64 // of the recent Gets that found an entry, 0 to 1
}

// HotKeys returns up to n of the most requested keys, the most requested first. It estimates each
// key's share from a sample: 256 of about the last 8,000 Gets that found an entry. Keys that no
// longer have an entry are left out. To select the entries that are worth keeping, however many
// there are, use [Cache.Hottest] instead.
func (c *Cache[V]) HotKeys(n int) []HotKey {
	counts := make(map[uint64]int)
	total := 0
	for i := range c.sampler.hits {
		if hit := c.sampler.hits[i].Load(); hit != 0 {
			counts[hit]++
			total++
		}
	}
	var keys []HotKey
	for hit, count := range counts {
		if key, ok := c.keyOf(int(hit&^isHit>>32), uint32(hit)); ok {
			keys = append(keys, HotKey{key, float64(count) / float64(total)})
		}
	}
	slices.SortFunc(keys, func(a, b HotKey) int {
		return cmp.Or(cmp.Compare(b.Share, a.Share), cmp.Compare(a.Key, b.Key))
	})
	return keys[:min(max(n, 0), len(keys))]
}

// keyOf returns the key of the entry with this hash.
func (c *Cache[V]) keyOf(shard int, hash uint32) (key string, ok bool) {
	s := &c.shards[shard]
	s.mu.Lock()
	defer s.mu.Unlock()
	if r := first(s.index.slots(), hash); r != 0 {
		return s.slab.key(r), true
	}
	return "", false
}
