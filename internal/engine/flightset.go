package engine

import (
	"maps"
	"slices"
	"strings"
)

// A flightSet has the flights of one shard that have not ended. The zero value is empty.
type flightSet struct {
	tables     [flightKinds]flightTable // those that callers may join
	superseded map[*flight]struct{}     // all others: Close must find them too
}

// add adds a flight that callers may join. Its key has no other of its kind.
func (s *flightSet) add(f *flight) { s.tables[f.kind].add(f) }

// addSuperseded adds a flight that no caller may join, and whose item is not stored.
func (s *flightSet) addSuperseded(f *flight) {
	if s.superseded == nil {
		s.superseded = make(map[*flight]struct{})
	}
	f.superseded, s.superseded[f] = true, struct{}{}
}

// supersede supersedes a flight that callers may join. It began before an invalidation and may end
// with the old value. Its waiters get that, because they came before the invalidation too. Later
// callers start a new flight.
func (s *flightSet) supersede(f *flight) {
	s.tables[f.kind].remove(f)
	s.addSuperseded(f)
	f.shard.superseded.Add(1)
}

// supersedeKey supersedes the flights of a key.
func (s *flightSet) supersedeKey(hash uint64, key string) {
	for kind := range s.tables {
		if f := s.tables[kind].find(hash, key); f != nil {
			s.supersede(f)
		}
	}
}

// supersedePrefix supersedes the flights of all keys that begin with prefix.
func (s *flightSet) supersedePrefix(prefix string) {
	for kind := range s.tables {
		for f := range s.tables[kind].all {
			if strings.HasPrefix(f.key, prefix) {
				s.supersede(f)
			}
		}
	}
}

func (s *flightSet) remove(f *flight) {
	if f.superseded {
		delete(s.superseded, f)
		return
	}
	s.tables[f.kind].remove(f)
}

// all returns all flights.
func (s *flightSet) all() []*flight {
	all := slices.Collect(maps.Keys(s.superseded))
	for kind := range s.tables {
		all = slices.AppendSeq(all, s.tables[kind].all)
	}
	return all
}

// A flightTable is a hash table with chaining. Unlike a map, it uses the hash that chose the shard, and
// removes a flight without reading its key. That makes fetches 6 % faster. The zero value is empty.
type flightTable struct {
	buckets []*flight // their number is 0 or a power of two
	len     int
}

func (t *flightTable) bucket(hash uint64) **flight {
	return &t.buckets[hash/shardCount&uint64(len(t.buckets)-1)]
}

// find returns the flight of a key, or nil.
func (t *flightTable) find(hash uint64, key string) *flight {
	if t.len == 0 {
		return nil
	}
	f := *t.bucket(hash)
	for f != nil && (f.hash != hash || f.key != key) {
		f = f.next
	}
	return f
}

// add adds a flight whose key has none.
func (t *flightTable) add(f *flight) {
	if 2*t.len >= len(t.buckets) {
		old := *t
		*t = flightTable{buckets: make([]*flight, max(2*len(old.buckets), 8))}
		for other := range old.all {
			t.add(other)
		}
	}
	b := t.bucket(f.hash)
	f.next, *b = *b, f
	t.len++
}

// remove removes a flight that was added, unless it is gone already.
func (t *flightTable) remove(f *flight) {
	for link := t.bucket(f.hash); *link != nil; link = &(*link).next {
		if *link == f {
			*link, f.next = f.next, nil
			t.len--
			return
		}
	}
}

// all iterates over the flights. The loop may remove the current one.
func (t *flightTable) all(yield func(*flight) bool) {
	if t.len == 0 {
		return // the buckets of a long GetMany stay, and each RemovePrefix would read them
	}
	for _, f := range t.buckets {
		for f != nil {
			next := f.next
			if !yield(f) {
				return
			}
			f = next
		}
	}
}
