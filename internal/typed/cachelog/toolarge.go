package cachelog

import (
	"sync"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
	"github.com/peercache/peercache/internal/wire"
)

const (
	// A large value that is read now and then needs no room. So NoRoom logs only a key that it is told of so often within a minute (arbitrary).
	oftenWithoutRoom = 8

	// maxRepeatedKeys bounds the keys that are counted. Their values would fill the cache several times.
	maxRepeatedKeys = 128
)

// SetMaxBytes tells the log the limit of the cache. A cache that is meant to store nothing does not warn of what it cannot store.
func (l *Log) SetMaxBytes(maxBytes int64) { l.storesNothing.Store(maxBytes < 0) }

// OverMaxBytes notes an entry that is not stored, because it alone is charged more than the cache's limit. It does not wait for the
// logger: its caller holds a mutex of the store.
func (l *Log) OverMaxBytes(size, limit int64) {
	if isFirst(&l.warnedOfSize) {
		go func() {
			l.cfg.Logger().Warn("peercache: a value is larger than MaxBytes, so it is not cached: "+
				"raise MaxBytes, or use package blob, which caches large files in chunks", "cache", l.cfg.Cache, "size", size, "limit", limit)
		}()
	}
}

// OverMaxValue notes a loaded value that is not stored, because it fits into no message.
func (l *Log) OverMaxValue(size int) {
	if !l.storesNothing.Load() && isFirst(&l.warnedOfSize) {
		l.cfg.Logger().Warn("peercache: a value is larger than 16 MiB, so it is not cached, and each process that needs it loads it: "+
			"split it, or use package blob, which caches large files in chunks", "cache", l.cfg.Cache, "size", size, "limit", wire.MaxValue)
	}
}

// NoRoom notes a large value that the next Get has to fetch or decode again. It logs a key for which that keeps happening, once a
// minute at most. Like OverMaxBytes, it does not wait.
func (l *Log) NoRoom(keyHash uint64, size, limit int64) {
	if l.withoutRoom.add(keyHash) >= oftenWithoutRoom && l.roomLines.Allow() {
		go func() {
			l.cfg.Logger().Warn("peercache: a large value finds no room, so Gets fetch or decode it again and again: "+
				"raise MaxBytes to twenty times its serialized and decoded size together, or split the value",
				"cache", l.cfg.Cache, "size", size, "limit", limit)
		}()
	}
}

// repeats counts how often each key occurs, and begins anew after a minute. The zero value is ready.
type repeats struct {
	mu     sync.Mutex // guards the fields below
	counts map[uint64]int
	until  int64
}

// add counts a key, and returns its count.
func (r *repeats) add(keyHash uint64) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	if now := clock.Now(); r.counts == nil || now >= r.until || len(r.counts) >= maxRepeatedKeys {
		r.counts = make(map[uint64]int)
		r.until = clock.After(now, time.Minute)
	}
	r.counts[keyHash]++
	return r.counts[keyHash]
}
