// Package lru is an in-memory cache with string keys, bounded by bytes. It is usable alone:
// it needs only the standard library.
//
//	start := time.Now()
//	now := func() int64 { return int64(time.Since(start)) }
//
//	users := lru.New[string](lru.Options[string]{MaxBytes: 64 << 20})
//	users.Set("ada", now(), "Ada Lovelace", lru.Terms{Size: 16 + 12, Expires: now() + int64(time.Minute)})
//	name, ok := users.Get("ada", now())
//
// # Bounds
//
// The caller states the size of each value. An entry is charged the length of its key, the
// size of its value, and [Overhead]. The sum of these charges never exceeds MaxBytes,
// however many goroutines use the cache. The exception is [Cache.Resize], which needs a
// moment to evict entries down to a smaller bound.
//
// Keys are spread over shards, each with its own mutex. [Cache.Get] and [Cache.Peek] take it
// only if another call is changing the same shard at that moment. The bounds apply to the
// whole cache and are not divided among the shards. So an entry may be as large as MaxBytes,
// whatever the number of shards.
//
// Several caches can share one bound: see [Pool].
//
// # Time
//
// The package reads no clock and starts no goroutines or timers. Each call that depends on
// time takes the current time as now: nanoseconds on any one clock, which may be negative.
// An entry that expires at [math.MaxInt64] never expires.
//
// # Eviction
//
// To make space, the cache evicts the entries that are least likely to be requested again.
// Least recent use is only one of the criteria, although "LRU cache" is the common name.
// The algorithm is S3-FIFO (Yang et al., "FIFO queues are all you need for cache eviction",
// SOSP 2023). The size of its small queue adapts to the load by the learning rule of ARC
// (Megiddo and Modha, FAST 2003). A frequency sketch decides on admission to the main queue,
// as in TinyLFU (Einziger, Friedman and Manes, ACM Transactions on Storage 13(4), 2017).
//
// Plain LRU order would let a scan empty the cache, and W-TinyLFU moves links at every hit.
//
// A new entry that is not requested soon is evicted early, which suits values that can be
// loaded again. For values that are written now and read later, set [Terms].Protected.
//
// # Minor entries
//
// An entry can be given low priority, for example because it is a copy of data that is
// stored elsewhere. This package calls that entry minor, and all others major. By
// default, minor entries have a smaller bound of their own within MaxBytes, and are evicted
// before major ones: see [Terms]. With [Options].MinorFillsRoom they may also use all space
// that major entries leave free, and those that are in use are not evicted first.
package lru
