package store

import (
	"github.com/peercache/peercache/internal/base/lruhook"
	"github.com/peercache/peercache/lru"
)

// This file reports the values that a store cannot keep because of their size.

// safePart is the divisor for the part of a full store that a copy in use can count on. Beside a busy cache of the same node, a copy
// of 4.8 % of the limit was fetched for 2 of 600 Gets, and one of 8.8 % for 263.
const safePart = 20

// reportNotStored reports an unexpired entry that the LRU has refused.
func (s *Store) reportNotStored(key string, e *Entry) {
	size, limit := e.chargeWith(key), s.Limit()
	switch {
	case e.kind != HasValue:
	case !e.IsHeld():
		s.reportNoRoom(key, size)
	case s.cfg.TooLarge != nil && limit > 0 && size > limit:
		s.cfg.TooLarge(size, limit)
	}
}

// reportNoRoom calls Config.NoRoom if size, the charge of an entry, is a large part of the store.
func (s *Store) reportNoRoom(key string, size int64) {
	if limit := s.Limit(); s.cfg.NoRoom != nil && limit > 0 && size >= max(limit/safePart, lruhook.LargeEntry) {
		s.cfg.NoRoom(s.Hash(key), size, limit)
	}
}

// chargeWith returns what the LRU charges the entry under a key.
func (e *Entry) chargeWith(key string) int64 { return int64(len(key)) + lru.Overhead + e.charge() }
