package engine

import (
	"hash/maphash"
	"sync"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
)

// A store is what one cache holds in one process: entries, flights and tombstones. Its methods are the changes that
// touch all three.
//
// An invalidation drops a key, supersedes the key's flights, and leaves a tombstone, in one step under the shard's
// mutex. So no caller finds the old value, joins a flight that began before, or fetches from a peer that has not
// applied the invalidation. A cache that no other process shares needs no tombstones: there, IDs are zero.
type store struct {
	entries    *Entries
	flights    flights
	tombstones tombstones
	shards     shards
}

// newStore returns an empty store. cluster is nil in a cache without a node.
func newStore(cfg *Config, cluster Cluster) *store {
	s := &store{entries: newEntries(cfg, cluster)}
	s.shards.seed = maphash.MakeSeed()
	s.tombstones.shards = &s.shards
	s.flights.shards, s.flights.entries, s.flights.tombstones = &s.shards, s.entries, &s.tombstones
	if cluster != nil {
		s.entries.changes.addPrefix("") // processes before this one may have changed anything
		if c := s.entries.changes; c != nil {
			c.reached = cluster.Protocol().Reached
		}
		s.tombstones.pruned, s.tombstones.arrived = cluster.Protocol().Pruned, cluster.Protocol().Applied
		s.tombstones.evicted = cluster.Protocol().Evicted
		if cfg.Replicas == 0 {
			s.flights.spare = new(sync.Pool) // its own: channels belong to a bubble of synctest
		}
	}
	return s
}

// apply applies an invalidation.
func (s *store) apply(i *invalidation.Invalidation) {
	if i.IsLate() {
		s.entries.changes.addPast(i)
	}
	one := invalidation.VersionVector{i.ID}
	switch {
	case len(i.Keys) == 0:
		s.removePrefix(i.Prefix, i.ID)
	case len(i.Keys) > 1 && !s.tombstones.arrived(i.ID):
		// A tombstone with the ID proves nothing yet. It is from a hint, after which the key may have been
		// loaded from the old value of another of the keys.
		s.remove(i.Keys, one)
	default:
		for _, key := range i.Keys {
			s.invalidate(key, one)
		}
	}
}

// invalidate drops a key, unless all of these invalidations are applied to it already. It reports
// whether it did. The tombstone then refers to the memory of the key's string.
func (s *store) invalidate(key string, news invalidation.VersionVector) bool {
	sh := s.shards.of(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if s.tombstones.hasLocked(sh, key, news, s.holdsBroughtLocked(sh, key)) {
		return false
	}
	s.dropLocked(key, news)
	return true
}

// holdsBroughtLocked reports whether the item of a key came from a Set or a push after the key's last invalidation.
func (s *store) holdsBroughtLocked(sh *shard, key string) bool {
	brought := sh.tombstones.byKey[key].brought
	if brought == 0 {
		return false
	}
	it, _, ok := s.entries.look(key)
	return ok && it.expires == brought
}

// keepBroughtLocked stores the item of a Set or a push.
func (s *store) keepBroughtLocked(sh *shard, key string, it *item, at int64) {
	s.entries.keepLocked(key, it, at) // the old item is dropped even if there is no room for this one
	if stone, ok := sh.tombstones.byKey[key]; ok {
		stone.brought = it.expires
		sh.tombstones.byKey[key] = stone
	}
}

// remove drops keys in one step: no load of one of them begins while memory still has another
// (TestRemoveOfSeveralKeysIsOneStep).
func (s *store) remove(keys []string, news invalidation.VersionVector) {
	involved := s.shards.setOf(keys)
	s.shards.lock(involved)
	defer s.shards.unlock(involved)
	for _, key := range keys {
		s.dropLocked(key, news)
	}
}

func (s *store) dropLocked(key string, news invalidation.VersionVector) {
	sh, hash := s.shards.locate(key)
	s.entries.changes.addKey(key)
	sh.flights.supersedeKey(hash, key)
	s.entries.forget(key)
	if news != nil {
		s.tombstones.addLocked(sh, key, news)
	}
}

// removePrefix drops all keys that begin with prefix, or everything if that is "". Only a sweep takes time that grows
// with the cache: see memory. Gets go on meanwhile.
func (s *store) removePrefix(prefix string, id invalidation.ID) {
	if s.hidePrefix(prefix, id) {
		s.entries.lru.sweep()
	}
}

// hidePrefix is removePrefix without the sweep, and reports whether one is due. It holds the locks of all shards: a
// caller that sees the new tombstone must not find an old item or flight.
func (s *store) hidePrefix(prefix string, id invalidation.ID) (sweeps bool) {
	s.tombstones.wide.Lock()
	defer s.tombstones.wide.Unlock()
	if id.Seq > 0 && s.tombstones.wideVersion(prefix).Covers(invalidation.VersionVector{id}) {
		return false
	}
	s.entries.changes.addPrefix(prefix)
	s.shards.lock(allShards)
	defer s.shards.unlock(allShards)
	for i := range s.shards.all {
		s.shards.all[i].flights.supersedePrefix(prefix)
	}
	if prefix == "" {
		s.entries.lru.Clear()
	} else {
		sweeps = s.entries.lru.removePrefixLocked(prefix)
	}
	if id.Seq > 0 {
		s.tombstones.addWideLocked(prefix, id)
	}
	return sweeps
}

// set replaces the item of a key in a cache that no other process shares.
func (s *store) set(key string, it *item, at int64) {
	sh, hash := s.shards.locate(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if !s.shards.closed.Load() {
		s.entries.changes.addKey(key)
		sh.flights.supersedeKey(hash, key)
		s.entries.keepLocked(key, it, at)
	}
}

// put stores the item of a Set with this ID, unless the Set, or a later invalidation of its process,
// is applied to the key already. If precedes is not nil, it must accept the key's tombstone. put reports whether
// it did.
func (s *store) put(key string, id invalidation.ID, it *item, precedes func(invalidation.VersionVector) bool) bool {
	one := invalidation.VersionVector{id}
	sh, hash := s.shards.locate(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	known := s.tombstones.versionLocked(sh, key)
	if s.shards.closed.Load() || known.Covers(one) {
		return true
	}
	if precedes != nil && !precedes(known) {
		return false
	}
	s.entries.changes.addKey(key)
	sh.flights.supersedeKey(hash, key)
	s.tombstones.addLocked(sh, key, one)
	s.keepBroughtLocked(sh, key, it, clock.Now())
	return true
}

// receive stores an item of this version from another process. It returns false for one that is
// older than an invalidation applied here. An item in memory stays if it is fresh, no copy, and lives
// at least as long. Invalidations that only the other process has applied to the key are applied here
// too.
func (s *store) receive(key string, version invalidation.VersionVector, it *item) bool {
	sh := s.shards.of(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	known := s.tombstones.versionLocked(sh, key)
	if !known.Covers(version) {
		s.dropLocked(key, version)
	}
	if s.shards.closed.Load() || !version.Covers(known) {
		return false
	}
	at := clock.Now()
	if held, stale, ok := s.entries.lookAt(key, at); !ok || stale || held.copied || held.expires < it.expires {
		s.keepBroughtLocked(sh, key, it, at)
	}
	return true
}

// decode returns the value of an item. The first reader of an item in this process decodes it for all. If there is
// no room for both forms, or the item cannot be decoded, it is dropped.
func (s *store) decode(key string, it *item) (Value, error) {
	if it.decoded == nil {
		return Value{Bytes: it.bytes, Decoded: it.value}, nil
	}
	d := it.decoded
	v, err := d.get(it.bytes, s.entries.cfg, !it.noStore)
	keeps := err == nil
	if keeps && !it.noStore {
		keeps = s.entries.update(key, clock.Now(), func(kept *item) {
			if kept.decoded == d {
				kept.inflate()
			}
		})
	}
	if !keeps {
		sh := s.shards.of(key)
		sh.mu.Lock()
		defer sh.mu.Unlock()
		if rec, ok := s.entries.lru.Peek(key, clock.Past); ok && rec.decoded() == d { // and no newer one
			s.entries.forget(key)
		}
	}
	return Value{Decoded: v}, err
}

// close drops everything and ends the flights with ErrClosed.
func (s *store) close() {
	s.shards.closed.Store(true)
	s.flights.close()
	s.entries.lru.Clear()
}
