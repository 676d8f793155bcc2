package store

import "math/bits"

// This file chooses into how many shards the LRU of a store is divided. These are not the shards of shards.go.
//
// A shard of the LRU evicts its own entries to make room. The default of package lru gives a shard 1 to 4 MiB, which is one
// to four chunks of package blob. Popular large values that share a shard would then evict each other without end, while
// other shards keep entries that nobody reads (TestPopularLargeValuesDoNotEvictEachOther). So a store takes fewer shards,
// whatever the number of cores: a hit locks a shard only while another call is changing it.
//
// Letting a large value evict in other shards would keep the shards small. But the keys of a scan that has run before count
// as popular, and would then displace the values that are in use.

const (
	// lruShardBytes is the part of the limit that a shard gets. With 4 or 8 MiB, the chunks of a popular file still evict each
	// other. With more, more writes would wait for the same mutex.
	lruShardBytes = 32 << 20

	// A small store still gets fewLRUShards, so that not all of its writes wait for one mutex (arbitrary). But each needs
	// minLRUShardBytes, because the eviction policy cannot tell which of a few entries are useful.
	fewLRUShards     = 4
	minLRUShardBytes = 1 << 20

	// poolPart is the divisor for the part of its pool that a store can count on; as in package lru.
	poolPart = 8

	maxLRUShards = 1024 // as in package lru
)

// lruShards returns the number of shards for a store with this first limit. pool may be nil. Resize keeps the number.
func lruShards(maxBytes int64, pool *Pool) int {
	if maxBytes <= 0 { // the cache is switched off, and may get any limit later
		maxBytes = fewLRUShards * lruShardBytes
	}
	expected := maxBytes
	if pool != nil {
		maxBytes = min(maxBytes, pool.MaxBytes())
		expected = min(expected, pool.MaxBytes()/poolPart)
	}
	least := min(max(expected/minLRUShardBytes, 1), fewLRUShards)
	n := min(max(maxBytes/lruShardBytes, least), maxLRUShards)
	return 1 << (bits.Len(uint(n)) - 1) // rounded down, because package lru would round up
}
