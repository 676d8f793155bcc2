package peercache

import (
	"slices"
	"strings"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
)

// How invalidations change a store. Each one drops a key, supersedes the key's flights, and
// leaves a tombstone, in one step under the shard's mutex. So no caller finds the old value, joins
// a call that began before, or fetches from a peer that has not applied the invalidation.
//
// A tombstone is the version vector of the invalidations of a key within
// invalidation.TombstoneTTL. A fetch sends it as the minimum version that the peer must have
// applied. A value from another process whose version does not cover it is older than an
// invalidation, and is rejected. (A Set leaves one too: the version of the value that it stored.)

// apply applies an invalidation.
func (s *store) apply(i *invalidation.Invalidation) {
	one := invalidation.VersionVector{i.ID}
	switch {
	case i.Prefix != "":
		s.removePrefix(i.Prefix, i.ID)
	case len(i.Keys) == 0:
		s.clear(one)
	case len(i.Keys) > 1 && !s.arrived(i.ID):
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
	sh := s.shard(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if s.hasAppliedLocked(sh, key, news) {
		return false
	}
	s.supersedeLocked(sh, key)
	s.items.Remove(key)
	s.addTombstoneLocked(sh, key, news)
	return true
}

// hasAppliedLocked reports whether all of these invalidations are applied to a key. A later one of the
// same process is proof only if it has arrived: a minimum version may have named it, and it may not exist.
func (s *store) hasAppliedLocked(sh *shard, key string, news invalidation.VersionVector) bool {
	known := s.versionLocked(sh, key)
	for _, id := range news {
		last := invalidation.ID{Boot: id.Boot, Seq: known.Of(id.Boot)}
		if last.Seq < id.Seq || last.Seq > id.Seq && !s.arrived(id) && !s.arrived(last) {
			return false
		}
	}
	return true
}

// put stores the item of a Set with this ID, unless the Set, or a later invalidation of its process,
// is applied to the key already. If precedes is not nil, it must accept the key's tombstone. put reports whether
// it did.
func (s *store) put(key string, id invalidation.ID, it item, precedes func(invalidation.VersionVector) bool) bool {
	one := invalidation.VersionVector{id}
	sh := s.shard(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	known := s.versionLocked(sh, key)
	if sh.closed || known.Covers(one) {
		return true
	}
	if precedes != nil && !precedes(known) {
		return false
	}
	s.supersedeLocked(sh, key)
	s.keepLocked(key, it, clock.Now()) // the old item is dropped even if there is no room for this one
	s.addTombstoneLocked(sh, key, one)
	return true
}

// version returns the tombstone of a key, merged with those of Clears and of prefixes.
func (s *store) version(key string) invalidation.VersionVector {
	sh := s.shard(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	return s.versionLocked(sh, key)
}

// endPeeked ends a flight with a value of this version from another process's memory, and reports
// whether it did: the value must not be older than an invalidation that is applied here.
// Invalidations that only the other process has applied to the key are applied here too. All this is
// one step, or the flight could end with an older value in between.
func (s *store) endPeeked(f *flight, version invalidation.VersionVector, out outcome) bool {
	sh := f.shard
	sh.mu.Lock()
	known := s.versionLocked(sh, f.key).Merge(f.minVersion) // whose tombstone may have been pruned since
	if f.ended || f.superseded || !version.Covers(known) {
		sh.mu.Unlock()
		return false
	}
	if !known.Covers(version) { // an invalidation, but not of this flight
		s.supersedeLocked(sh, f.key)
		f.superseded = false
		delete(sh.unlisted, f)
		sh.flights[f.kind].add(f)
		s.items.Remove(f.key)
		s.addTombstoneLocked(sh, f.key, version)
	}
	return s.endLocked(f, &out)
}

// receive stores an item of this version from another process. It returns false for one that is
// older than an invalidation applied here. An item in memory stays if it is fresh, no copy, and lives
// at least as long. Invalidations that only the other process has applied to the key are applied here
// too.
func (s *store) receive(key string, version invalidation.VersionVector, it item) bool {
	sh := s.shard(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	known := s.versionLocked(sh, key)
	if !known.Covers(version) {
		s.supersedeLocked(sh, key)
		s.items.Remove(key)
		s.addTombstoneLocked(sh, key, version)
	}
	if sh.closed || !version.Covers(known) {
		return false
	}
	if held, stale, ok := s.look(key); !ok || stale || held.copied || held.expires < it.expires {
		s.keepLocked(key, it, clock.Now())
	}
	return true
}

// clear drops everything, in constant time except for the flights.
func (s *store) clear(news invalidation.VersionVector) {
	s.clearing.Lock()
	defer s.clearing.Unlock()
	known := s.clearVersion()
	if known.Covers(news) {
		return
	}
	kept, rest := known.Merge(news).Truncate()
	s.pruned(rest)
	s.clearedAt = clock.Now()
	s.dropLocked(&kept)
}

// drop drops everything without an invalidation.
func (s *store) drop() {
	s.clearing.Lock()
	defer s.clearing.Unlock()
	s.dropLocked(s.clears.Load())
}

// dropLocked drops everything and sets the tombstones of Clears. It holds the locks of all
// shards: a caller that sees the new tombstones must not find an old item, and an item stored
// without them is dropped.
func (s *store) dropLocked(clears *invalidation.VersionVector) {
	for i := range s.shards {
		s.shards[i].mu.Lock()
	}
	for i := range s.shards {
		sh := &s.shards[i]
		for kind := range sh.flights {
			for f := range sh.flights[kind].all {
				s.unlinkLocked(sh, f)
			}
		}
	}
	s.items.Clear()
	s.clears.Store(clears)
	for i := range s.shards {
		s.shards[i].mu.Unlock()
	}
}

// remove drops keys in one step: no load of one of them begins while memory still has another
// (TestRemoveOfSeveralKeysIsOneStep). In a cache that no other process shares, news is nil.
func (s *store) remove(keys []string, news invalidation.VersionVector) {
	var involved [shardCount]bool
	for _, key := range keys {
		_, hash := s.locate(key)
		involved[hash%shardCount] = true
	}
	for i, is := range involved {
		if is {
			s.shards[i].mu.Lock()
		}
	}
	for _, key := range keys {
		sh := s.shard(key)
		s.supersedeLocked(sh, key)
		s.items.Remove(key)
		if news != nil {
			s.addTombstoneLocked(sh, key, news)
		}
	}
	for i, is := range involved {
		if is {
			s.shards[i].mu.Unlock()
		}
	}
}

// set replaces the item of a key in a cache that no other process shares.
func (s *store) set(key string, it item, at int64) {
	sh := s.shard(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if sh.closed {
		return
	}
	s.supersedeLocked(sh, key)
	s.keepLocked(key, it, at)
}

// supersedeLocked supersedes the flights of a key: they began before the invalidation and may end
// with the old value. Their waiters get it, because they came before the invalidation too. Later
// callers start a new flight.
func (s *store) supersedeLocked(sh *shard, key string) {
	_, hash := s.locate(key)
	for kind := range sh.flights {
		if f := sh.flights[kind].find(hash, key); f != nil {
			s.unlinkLocked(sh, f)
		}
	}
}

func (s *store) unlinkLocked(sh *shard, f *flight) {
	sh.flights[f.kind].remove(f)
	sh.hideLocked(f)
	sh.superseded.Add(1)
}

func (s *store) versionLocked(sh *shard, key string) invalidation.VersionVector {
	return sh.tombstones.byKey[key].version.Merge(s.clearVersion()).Merge(s.prefixVersion(key))
}

func (s *store) clearVersion() invalidation.VersionVector {
	if known := s.clears.Load(); known != nil {
		return *known
	}
	return nil
}

func (s *store) addTombstoneLocked(sh *shard, key string, news invalidation.VersionVector) {
	s.pruned(sh.tombstones.add(key, news, clock.Now()))
}

// pruneTombstones prunes the tombstones from before a time.
func (s *store) pruneTombstones(before int64) {
	for i := range s.shards {
		sh := &s.shards[i]
		sh.mu.Lock()
		sh.tombstones.prune(before, s.pruned)
		sh.mu.Unlock()
	}
	s.clearing.Lock()
	defer s.clearing.Unlock()
	s.prunePrefixesLocked(before)
	if known := s.clearVersion(); known != nil && s.clearedAt < before {
		s.pruned(known)
		s.clears.Store(nil)
	}
}

// countTombstones returns how many keys have one.
func (s *store) countTombstones() (n int64) {
	for i := range s.shards {
		sh := &s.shards[i]
		sh.mu.Lock()
		n += int64(len(sh.tombstones.byKey))
		sh.mu.Unlock()
	}
	return n
}

const (
	// maxTombstones and maxTombstoneBytes bound each shard: 65,536 keys and 8 MiB a cache. Beyond
	// that the oldest are pruned early. This costs no promise: from then on, only peers that have
	// applied them are asked.
	maxTombstones     = 1 << 16 / shardCount
	maxTombstoneBytes = 8 << 20 / shardCount

	// tombstoneOverhead is the memory of a tombstone beside its key (measured).
	tombstoneOverhead = 150
)

// tombstones are those of one shard, whose mutex guards them.
type tombstones struct {
	byKey  map[string]tombstone
	order  []tombstoneRef // the oldest first, from pruned on; a key may be there more than once
	pruned int
	bytes  int
}

type tombstone struct {
	version invalidation.VersionVector
	at      int64 // when the last invalidation came
}

type tombstoneRef struct {
	key string
	at  int64
}

// add adds invalidations to the tombstone of a key, and returns those that it prunes to make room.
func (t *tombstones) add(key string, news invalidation.VersionVector, at int64) (pruned invalidation.VersionVector) {
	if t.byKey == nil {
		t.byKey = make(map[string]tombstone)
	}
	was, known := t.byKey[key]
	if !known {
		t.bytes += len(key) + tombstoneOverhead
	}
	kept, pruned := was.version.Merge(news).Truncate()
	t.byKey[key] = tombstone{kept, at}
	t.order = append(t.order, tombstoneRef{key, at})
	for len(t.byKey) > maxTombstones || t.bytes > maxTombstoneBytes || len(t.order)-t.pruned > 4*maxTombstones {
		pruned = append(slices.Clip(pruned), t.pruneFirst()...)
	}
	return pruned
}

// prune prunes the tombstones from before a time, and passes each to hear.
func (t *tombstones) prune(before int64, hear func(invalidation.VersionVector)) {
	for t.pruned < len(t.order) && t.order[t.pruned].at < before {
		hear(t.pruneFirst())
	}
}

// pruneFirst removes the oldest reference. If it was the last of its key, the tombstone is pruned
// and returned.
func (t *tombstones) pruneFirst() invalidation.VersionVector {
	first := t.order[t.pruned]
	t.order[t.pruned] = tombstoneRef{}
	t.pruned++
	if t.pruned > 64 && 2*t.pruned > len(t.order) {
		t.order = append(t.order[:0:0], t.order[t.pruned:]...)
		t.pruned = 0
	}
	if stone, ok := t.byKey[first.key]; ok && stone.at == first.at {
		delete(t.byKey, first.key)
		t.bytes -= len(first.key) + tombstoneOverhead
		return stone.version
	}
	return nil
}

// RemovePrefix in a store. Its tombstone stands for all keys that begin with the prefix, so that it costs
// the same for one key and for a million. Only finding the entries takes time that grows with the cache.
// Gets go on meanwhile, and cost nothing more before, during or after it, unless they find nothing in
// memory.

// prefixTombstones are those of a store. They never change: they are replaced.
type prefixTombstones struct {
	all []prefixTombstone // the oldest first, at most invalidation.MaxPrefixes

	// dropping is the prefix whose entries are being dropped, "" if there is none. Nothing is stored
	// under it: an entry without the tombstone would look like a newer one afterwards.
	dropping string
}

type prefixTombstone struct {
	prefix string
	id     invalidation.ID
	at     int64 // when the invalidation came
}

// removePrefix drops all keys that begin with prefix. In a cache that no other process shares, id is
// zero.
func (s *store) removePrefix(prefix string, id invalidation.ID) {
	s.clearing.Lock()
	defer s.clearing.Unlock()
	if id.Seq > 0 && s.clearVersion().Merge(s.prefixVersion(prefix)).Covers(invalidation.VersionVector{id}) {
		return
	}
	var all []prefixTombstone
	if known := s.prefixes.Load(); known != nil {
		all = known.all
	}
	s.setPrefixesLocked(prefix, &prefixTombstones{all, prefix})
	s.items.RemovePrefix(prefix)
	if id.Seq > 0 {
		all = append(slices.Clip(all), prefixTombstone{prefix, id, clock.Now()})
	}
	for len(all) > invalidation.MaxPrefixes {
		s.pruned(invalidation.VersionVector{all[0].id})
		all = all[1:]
	}
	s.setPrefixesLocked(prefix, &prefixTombstones{all: all})
}

// setPrefixesLocked replaces the tombstones, and supersedes the flights of all keys that begin with
// prefix. It holds the locks of all shards, as dropLocked does.
func (s *store) setPrefixesLocked(prefix string, next *prefixTombstones) {
	for i := range s.shards {
		s.shards[i].mu.Lock()
	}
	for i := range s.shards {
		sh := &s.shards[i]
		for kind := range sh.flights {
			for f := range sh.flights[kind].all {
				if strings.HasPrefix(f.key, prefix) {
					s.unlinkLocked(sh, f)
				}
			}
		}
	}
	if len(next.all) == 0 && next.dropping == "" {
		next = nil
	}
	s.prefixes.Store(next)
	for i := range s.shards {
		s.shards[i].mu.Unlock()
	}
}

// prefixVersion returns the invalidations by prefix that a key is subject to.
func (s *store) prefixVersion(key string) (version invalidation.VersionVector) {
	if known := s.prefixes.Load(); known != nil {
		for _, t := range known.all {
			if strings.HasPrefix(key, t.prefix) {
				version = version.Merge(invalidation.VersionVector{t.id})
			}
		}
	}
	return version
}

// isDropping reports whether a key begins with a prefix that is being removed.
func (s *store) isDropping(key string) bool {
	known := s.prefixes.Load()
	return known != nil && known.dropping != "" && strings.HasPrefix(key, known.dropping)
}

// prunePrefixesLocked prunes the tombstones from before a time.
func (s *store) prunePrefixesLocked(before int64) {
	known := s.prefixes.Load()
	if known == nil {
		return
	}
	all := known.all
	for len(all) > 0 && all[0].at < before {
		s.pruned(invalidation.VersionVector{all[0].id})
		all = all[1:]
	}
	if len(all) == 0 {
		s.prefixes.Store(nil)
	} else if len(all) < len(known.all) {
		s.prefixes.Store(&prefixTombstones{all: all})
	}
}
