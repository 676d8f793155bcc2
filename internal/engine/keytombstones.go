package engine

import (
	"slices"
	"unsafe"

	"github.com/peercache/peercache/internal/invalidation"
)

const (
	// maxTombstones and maxTombstoneBytes bound each shard: 65,536 keys and 8 MiB a cache. Beyond
	// that the oldest are pruned early. This costs no promise: from then on, only peers that have
	// applied them are asked.
	maxTombstones     = 1 << 16 / shardCount
	maxTombstoneBytes = 8 << 20 / shardCount

	// tombstoneOverhead is the memory of a tombstone in its map, and referenceOverhead that of an element of order,
	// both with the room that is left for growth (measured: TestTombstonesKeepToTheirBytes).
	tombstoneOverhead = 160
	referenceOverhead = 56
)

// keyTombstones are the tombstones of the keys of one shard, whose mutex guards them.
type keyTombstones struct {
	byKey  map[string]tombstone
	order  []tombstoneRef // the oldest first, from pruned on; a key may be there more than once
	pruned int
	bytes  int
}

type tombstone struct {
	version invalidation.VersionVector
	at      int64 // when the last invalidation came
	brought int64 // when the item expires that a Set or a push has brought since; 0 if there is none

	// earlier has the times of the processes in version that the last invalidation did not name. Each is pruned in its
	// own time. Otherwise a key that keeps changing would keep a hint for good (TestHintEndsThoughItsKeyKeepsChanging).
	earlier []processTime
}

// size returns the memory of a tombstone, without its key.
func (s *tombstone) size() int {
	return tombstoneOverhead + cap(s.version)*int(unsafe.Sizeof(invalidation.ID{})) + cap(s.earlier)*int(unsafe.Sizeof(processTime{}))
}

// A processTime says when the last invalidation of a process came.
type processTime struct {
	boot uint64
	at   int64
}

type tombstoneRef struct {
	key string
	at  int64
}

// add adds invalidations to the tombstone of a key, and returns those that it prunes to make room.
func (t *keyTombstones) add(key string, news invalidation.VersionVector, at int64) (pruned invalidation.VersionVector) {
	if t.byKey == nil {
		t.byKey = make(map[string]tombstone)
	}
	was, known := t.byKey[key]
	if known {
		t.bytes -= was.size()
	}
	kept, pruned := was.version.Merge(news).Truncate()
	stone := tombstone{version: kept, at: at, earlier: was.timesBeside(news, kept)}
	t.byKey[key] = stone
	t.bytes += stone.size() + referenceOverhead + len(key) // each reference has a string of its own
	t.order = append(t.order, tombstoneRef{key, at})
	for len(t.byKey) > maxTombstones || t.bytes > maxTombstoneBytes {
		pruned = append(slices.Clip(pruned), t.pruneFirst()...)
	}
	return pruned
}

// timesBeside returns earlier for the tombstone that follows s. It reuses the memory.
func (s *tombstone) timesBeside(news, kept invalidation.VersionVector) []processTime {
	times := s.earlier
	for _, id := range s.version {
		if news.Of(id.Boot) == 0 && !slices.ContainsFunc(times, func(p processTime) bool { return p.boot == id.Boot }) {
			times = append(times, processTime{id.Boot, s.at})
		}
	}
	return slices.DeleteFunc(times, func(p processTime) bool { return news.Of(p.boot) > 0 || kept.Of(p.boot) == 0 })
}

// prune prunes the tombstones from before a time, and passes each to hear.
func (t *keyTombstones) prune(before int64, hear func(invalidation.VersionVector)) {
	for t.pruned < len(t.order) && t.order[t.pruned].at < before {
		hear(t.pruneFirst())
	}
}

// pruneFirst removes the oldest reference, and prunes and returns the invalidations of its key that are as old. If
// it was the last of its key, that is the whole tombstone.
func (t *keyTombstones) pruneFirst() invalidation.VersionVector {
	first := t.order[t.pruned]
	t.order[t.pruned] = tombstoneRef{}
	t.pruned++
	t.bytes -= referenceOverhead + len(first.key)
	if t.pruned > 64 && 2*t.pruned > len(t.order) {
		t.order = append(t.order[:0:0], t.order[t.pruned:]...)
		t.pruned = 0
	}
	stone, ok := t.byKey[first.key]
	if ok && stone.at == first.at {
		delete(t.byKey, first.key)
		t.bytes -= stone.size()
		return stone.version
	}
	size := stone.size()
	pruned := stone.pruneEarlier(first.at)
	if len(pruned) > 0 {
		t.bytes += stone.size() - size
		t.byKey[first.key] = stone
	}
	return pruned
}

// pruneEarlier removes and returns the invalidations of the earlier processes, up to a time.
func (s *tombstone) pruneEarlier(upTo int64) (pruned invalidation.VersionVector) {
	s.earlier = slices.DeleteFunc(s.earlier, func(p processTime) bool {
		if p.at <= upTo {
			pruned = append(pruned, invalidation.ID{Boot: p.boot, Seq: s.version.Of(p.boot)})
		}
		return p.at <= upTo
	})
	if len(pruned) > 0 {
		s.version = slices.DeleteFunc(slices.Clone(s.version), func(id invalidation.ID) bool { return pruned.Of(id.Boot) > 0 })
	}
	return pruned
}
