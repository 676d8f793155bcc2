package cachelog

import "github.com/peercache/peercache/internal/wire"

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
