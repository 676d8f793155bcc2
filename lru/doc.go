// Package lru provides an in-memory cache with string keys and a bound on its size in bytes. It can
// be used on its own, and depends only on the standard library.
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
// The caller states the size of each value. The cache charges each entry the length of its key, plus
// the size of its value, plus [Overhead]. The sum of these charges never exceeds [Options].MaxBytes,
// however many goroutines use the cache. The only exception is during [Cache.Resize], which needs a
// moment to evict entries down to a smaller bound.
//
// Several caches can share one bound: see [Pool].
//
// # Concurrency
//
// Keys are spread over shards, each with its own mutex, which a hit in [Cache.Get] or [Cache.Peek]
// normally does not take. The bounds are not divided among the shards, so a single entry may be as
// large as MaxBytes.
//
// # Time
//
// The package reads no clock and starts no goroutines or timers. Instead, each method that depends
// on time takes the current time in a parameter named now. Times are in nanoseconds and may be
// negative. Any clock will do, as long as all calls use the same one. An entry that expires at
// [math.MaxInt64] never expires.
//
// # Eviction
//
// To make space, the cache evicts the entries that are least likely to be requested again. Despite
// the package's name, the algorithm is not LRU, in which one scan over many keys flushes the cache.
// It is S3-FIFO, extended with ideas from ARC and TinyLFU.
//
// A new entry that is not requested soon is evicted early, which suits values that can be loaded
// again. For values that are written now and read later, set [Terms].Protected.
//
// # Minor entries
//
// An entry can be given low priority, for example because it is a copy of data that is stored
// elsewhere. This package calls such entries minor, and all others major.
//
// By default, minor entries have a smaller bound of their own within MaxBytes, and are evicted
// before major ones. See [Terms].Minor and [Options].MinorFillsRoom.
package lru
