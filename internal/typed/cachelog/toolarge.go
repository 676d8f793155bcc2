package cachelog

import (
	"sync"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
	"github.com/peercache/peercache/internal/wire"
)

// This file warns about values that are too large for the cache. Such a value causes no error: Get
// still returns it, but has to load, fetch or decode it again each time.

const (
	// noRoomThreshold is how often NoRoom must be called for one key within a minute before it logs
	// (arbitrary). A large value that is read only now and then does not need to be kept.
	noRoomThreshold = 8

	// maxCountedKeys limits the number of keys in a keyCounter. Only large values are counted, so
	// this many would fill the cache several times over.
	maxCountedKeys = 128
)

// SetMaxBytes tells the log the cache's current MaxBytes. A negative value means that the cache is
// meant to store nothing, so OverMaxValue then does not warn.
func (l *Log) SetMaxBytes(maxBytes int64) { l.storesNothing.Store(maxBytes < 0) }

// OverMaxBytes warns that an entry was not stored because its size alone exceeds the cache's limit.
// A cache logs only one warning from OverMaxBytes and OverMaxValue together.
//
// The caller holds a mutex of the store, so the logger is called on a new goroutine.
func (l *Log) OverMaxBytes(size, limit int64) {
	if isFirstWarning(&l.warnedOfSize) {
		go func() {
			l.cfg.Logger().Warn("peercache: a value is larger than MaxBytes, so it is not cached: "+
				"raise MaxBytes, or use package blob, which caches large files in chunks", "cache", l.cfg.Cache, "size", size, "limit", limit)
		}()
	}
}

// OverMaxValue warns that a loaded value was not stored because it is too large to send to a peer.
func (l *Log) OverMaxValue(size int) {
	if !l.storesNothing.Load() && isFirstWarning(&l.warnedOfSize) {
		l.cfg.Logger().Warn("peercache: a value is larger than 16 MiB, so it is not cached, and each process that needs it loads it: "+
			"split it, or use package blob, which caches large files in chunks", "cache", l.cfg.Cache, "size", size, "limit", wire.MaxValue)
	}
}

// NoRoom records that the cache had no room for a large value, so that the next Get must fetch or
// decode it again. If that keeps happening to the same key, NoRoom logs a warning, at most once a
// minute. Like OverMaxBytes, it logs on a new goroutine.
func (l *Log) NoRoom(keyHash uint64, size, limit int64) {
	if l.noRoomCounts.add(keyHash) >= noRoomThreshold && l.noRoomLimiter.Allow() {
		go func() {
			l.cfg.Logger().Warn("peercache: a large value does not fit in the cache, so Gets keep fetching or decoding it: "+
				"raise MaxBytes to twenty times the sum of its serialized and decoded sizes, or split the value",
				"cache", l.cfg.Cache, "size", size, "limit", limit)
		}()
	}
}

// A keyCounter counts how often each key occurs. It starts over after a minute, or when it holds
// maxCountedKeys keys. The zero value is ready to use.
type keyCounter struct {
	mu      sync.Mutex     // guards the fields below
	counts  map[uint64]int // by the hash of the key
	resetAt int64          // when to start over, as a reading of package clock
}

// add counts one occurrence of a key, and returns the key's new count.
func (c *keyCounter) add(keyHash uint64) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	if now := clock.Now(); c.counts == nil || now >= c.resetAt || len(c.counts) >= maxCountedKeys {
		c.counts = make(map[uint64]int)
		c.resetAt = clock.After(now, time.Minute)
	}
	c.counts[keyHash]++
	return c.counts[keyHash]
}
