package engine

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
)

// tombstones are the recent invalidations of one cache.
//
// A key's tombstone is the version vector of its invalidations within invalidation.TombstoneTTL. A fetch sends it
// as the minimum version that the peer must have applied. A value from another process whose version does not cover
// it is older than an invalidation, and is rejected. (A Set leaves one too: the version of the value that it stored.)
//
// Those of single keys are in the shards. A Clear or RemovePrefix has one for all its keys, so that it costs the same
// for one key and for a million.
type tombstones struct {
	shards *shards

	// In a cache on a node.
	pruned  func(invalidation.VersionVector) // called with pruned tombstones, before a fetch can miss them
	evicted func(invalidation.VersionVector) // the same for those that make room for others
	arrived func(invalidation.ID) bool       // reports whether an invalidation is applied in this process

	wide      sync.Mutex                                 // held while the fields below change, and while a Clear or RemovePrefix is applied
	clears    atomic.Pointer[invalidation.VersionVector] // nil if there are none
	clearedAt int64                                      // when the last Clear came
	prefixes  atomic.Pointer[[]prefixTombstone]          // the oldest first; nil if there are none; replaced, never changed
}

type prefixTombstone struct {
	prefix string
	id     invalidation.ID
	at     int64 // when the invalidation came
}

// version returns the tombstone of a key, merged with those of Clears and of prefixes.
func (t *tombstones) version(key string) invalidation.VersionVector {
	sh := t.shards.of(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	return t.versionLocked(sh, key)
}

func (t *tombstones) versionLocked(sh *shard, key string) invalidation.VersionVector {
	return sh.tombstones.byKey[key].version.Merge(t.wideVersion(key))
}

// wideVersion returns the Clears and the invalidations by prefix that a key is subject to.
func (t *tombstones) wideVersion(key string) (version invalidation.VersionVector) {
	if clears := t.clears.Load(); clears != nil {
		version = *clears
	}
	if prefixes := t.prefixes.Load(); prefixes != nil {
		for _, p := range *prefixes {
			if strings.HasPrefix(key, p.prefix) {
				version = version.Merge(invalidation.VersionVector{p.id})
			}
		}
	}
	return version
}

// hasLocked reports whether all of these invalidations are applied to a key. A later one of the
// same process is proof only if it has arrived: a minimum version may have named it, and it may not exist.
// Even then it counts only if the item is brought, by a Set or a push. A load may have begun between a wrong
// number and the real invalidation (TestNumberThatDoesNotExistIsForgotten).
func (t *tombstones) hasLocked(sh *shard, key string, news invalidation.VersionVector, brought bool) bool {
	known := t.versionLocked(sh, key)
	for _, id := range news {
		last := invalidation.ID{Boot: id.Boot, Seq: known.Of(id.Boot)}
		if last.Seq < id.Seq || last.Seq > id.Seq && !t.arrived(id) && (!brought || !t.arrived(last)) {
			return false
		}
	}
	return true
}

// addLocked adds invalidations to the tombstone of a key. That then refers to the memory of the key's string.
func (t *tombstones) addLocked(sh *shard, key string, news invalidation.VersionVector) {
	t.evicted(sh.tombstones.add(key, news, clock.Now()))
}

// addWideLocked adds the tombstone of all keys that begin with prefix. The caller holds wide.
func (t *tombstones) addWideLocked(prefix string, id invalidation.ID) {
	if prefix == "" {
		kept, rest := t.wideVersion("").Merge(invalidation.VersionVector{id}).Truncate()
		t.evicted(rest)
		t.clearedAt = clock.Now()
		t.clears.Store(&kept)
		return
	}
	all := append(slices.Clip(t.allPrefixes()), prefixTombstone{prefix, id, clock.Now()})
	t.keepPrefixesLocked(all, max(len(all)-invalidation.MaxPrefixes, 0), t.evicted)
}

func (t *tombstones) allPrefixes() []prefixTombstone {
	if all := t.prefixes.Load(); all != nil {
		return *all
	}
	return nil
}

// keepPrefixesLocked prunes the first n of these tombstones, and keeps the others.
func (t *tombstones) keepPrefixesLocked(all []prefixTombstone, n int, pruned func(invalidation.VersionVector)) {
	for _, p := range all[:n] {
		pruned(invalidation.VersionVector{p.id})
	}
	if all = all[n:]; len(all) == 0 {
		t.prefixes.Store(nil)
		return
	}
	t.prefixes.Store(&all)
}

// prune prunes the tombstones from before a time.
func (t *tombstones) prune(before int64) {
	t.shards.each(func(sh *shard) { sh.tombstones.prune(before, t.pruned) })
	t.wide.Lock()
	defer t.wide.Unlock()
	all, old := t.allPrefixes(), 0
	for old < len(all) && all[old].at < before {
		old++
	}
	t.keepPrefixesLocked(all, old, t.pruned)
	if clears := t.clears.Load(); clears != nil && t.clearedAt < before {
		t.pruned(*clears)
		t.clears.Store(nil)
	}
}

// count returns how many keys have a tombstone of their own.
func (t *tombstones) count() (n int64) {
	t.shards.each(func(sh *shard) { n += int64(len(sh.tombstones.byKey)) })
	return n
}
