package store

import (
	"iter"
	"slices"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
)

// This file has what entries need to follow the ring: they are exported to other processes, and change their roles.

// An Exported is an entry on its way to another process.
type Exported struct {
	Entry   Entry
	Stale   bool
	Version invalidation.VersionVector // the invalidations that the entry is newer than: the receiver's proof
}

// Export returns the entry of a key for another process. Beside the entries that may be served, it returns those that
// are doubted during a cut-off, because a peer that gets one is a peer again. It also returns a Copy that is no longer
// served, which is worth sending if its owner has died.
func (s *Store) Export(key string) (Exported, bool) {
	version := s.tombstones.version(key) // before the entry, which a later invalidation would have dropped
	if !s.cfg.Log.AppliedAll(version) {
		// A hint does not count: the entry may be made of another key that the same invalidation removes. The entry is
		// exported all the same, because the invalidation may never arrive (TestHintOfOwnerStopsNoReplication).
		version = slices.DeleteFunc(slices.Clone(version), func(id invalidation.ID) bool { return !s.cfg.Log.Applied(id) })
	}
	e, stale, ok := s.lookAlsoAtDoubted(key, clock.Now())
	return Exported{e, stale, version}, ok || e.role == Copy
}

// HeldLen returns the number of entries that are no copies.
func (s *Store) HeldLen() int { return s.memory.MajorLen() }

// ToHandOff iterates over the keys and heats of the Owned and Entrusted entries whose heat is at least minHeat. The heat of
// an entry counts its recent requests.
func (s *Store) ToHandOff(minHeat int) iter.Seq2[string, int] {
	return func(yield func(string, int) bool) {
		for e, heat := range s.memory.Hot(minHeat, clock.Now()) {
			if e.Value.role() != HandedOff && !yield(e.Key, heat) {
				return
			}
		}
	}
}

// Copies iterates over the keys of the copies.
func (s *Store) Copies() iter.Seq[string] {
	return func(yield func(string) bool) {
		for key, rec := range s.memory.All(clock.Now()) {
			if rec.role() == Copy && !yield(key) {
				return
			}
		}
	}
}

// A Sent describes an entry that other processes have accepted. Its role changes only if the key still has that value.
type Sent struct {
	Key      string
	Bytes    string
	NotFound bool
}

func (sent Sent) matches(e *Entry) bool {
	return e.role != Copy && e.kind != Failure && e.IsNotFound() == sent.NotFound && e.bytes == sent.Bytes
}

// Demote turns an entry that its holders have accepted into a Copy, if still returns true. still is called with a lock
// held, so that no push of the key comes between it and the change.
//
// The Copy is kept for a moment even if CopyTTL keeps none, because a peer may have asked the new owner just before.
func (s *Store) Demote(sent Sent, still func() bool) {
	at, sh := clock.Now(), s.shards.of(sent.Key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if !still() {
		return
	}
	matches := false
	fits := s.update(sent.Key, at, func(e *Entry) {
		if matches = sent.matches(e); matches {
			e.makeCopy(clock.After(at, s.cfg.fallbackTTL()))
		}
	})
	if matches && !fits {
		s.memory.Remove(sent.Key)
	}
}

// MarkHandedOff gives an entry that its next holders have answered for the role HandedOff.
func (s *Store) MarkHandedOff(sent Sent) {
	s.update(sent.Key, clock.Now(), func(e *Entry) {
		if sent.matches(e) {
			e.role = HandedOff
		}
	})
}

// Entrust gives the entry of a key the role Entrusted, unless it is a Copy.
func (s *Store) Entrust(key string) {
	s.update(key, clock.Now(), func(e *Entry) {
		if e.role != Copy {
			e.role = Entrusted
		}
	})
}

// Adopt turns the Copy of a key into an Owned entry, for the TTL that its dead owner has named.
func (s *Store) Adopt(key string) {
	s.update(key, clock.Now(), func(e *Entry) {
		if e.role == Copy {
			e.role, e.reloadAt, e.ring = Owned, e.expiresAt, uncheckedRing
		}
	})
}

// Forget drops the entry of a key, because the last load of its owner has left none. That is no invalidation: the calls of
// the key go on, and store their results.
func (s *Store) Forget(key string) { s.memory.Remove(key) }
