// Package lruhook gives package store what it needs of package lru beyond the exported API. An exported name could never be taken
// back, and the rule for large entries would break what lru promises its other users.
package lruhook

import "sync/atomic"

// LargeEntry is the charge from which an entry counts as large (arbitrary: a smaller value is fetched or decoded within about a millisecond).
const LargeEntry = 64 << 10

// Hooks tell a store of evictions. Unlike OnDeparture, they make neither Clear nor Resize visit or copy the entries.
type Hooks struct {
	// EvictedBytes, unless it is nil, is raised by the charge of each evicted major entry.
	EvictedBytes *atomic.Int64

	// EvictedLargeMinor is told of each evicted minor entry that is charged LargeEntry or more. It runs under the mutex of a shard,
	// so it must neither wait nor call the cache.
	EvictedLargeMinor func(key string, bytes int64)
}

// A Cache is a *lru.Cache with any type of values.
type Cache interface{ MinorBytes() int64 }

// Install gives hooks to a new cache that has MinorFillsRoom. That cache then also stores a single minor entry over MinorBytes, if
// the entry fits into the free space of the cache and of its pool. Package lru sets this variable.
var Install func(Cache, *Hooks)
