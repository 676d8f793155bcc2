package store

import (
	"maps"
	"slices"
	"strings"
	"sync/atomic"
)

// A table names one of the sets of calls that callers can join. A key has at most one call in each table. Each [Source]
// has two: one for ordinary callers, and one for loaders that call Get in the cache of a batch loader. [Caller] says
// why.
type table uint8

const (
	fetchTable table = iota
	loadTable
	loadersFetchTable
	loadersLoadTable
	tableCount
)

func (s Source) table() table {
	if s == Load {
		return loadTable
	}
	return fetchTable
}

func (t table) isLoad() bool { return t == loadTable || t == loadersLoadTable }

// ofLoaders returns the table that has the same Source as t, and is for loaders that call Get.
func (t table) ofLoaders() table {
	if t.isLoad() {
		return loadersLoadTable
	}
	return loadersFetchTable
}

// A callSet has the calls of one shard that have not ended. The shard's mutex guards it. The zero value is empty.
type callSet struct {
	joinable   [tableCount]callTable
	unjoinable map[*Call]struct{} // the private and the superseded calls, kept only so that Close can end them
	superseded atomic.Int64       // counts the calls that were superseded
}

// find returns the joinable call of a key in a table, or nil.
func (s *callSet) find(t table, hash uint64, key string) *Call { return s.joinable[t].find(hash, key) }

// addJoinable adds a call that later callers join, and whose result is stored. The call's table must not have another
// call of the same key.
func (s *callSet) addJoinable(c *Call) {
	c.joinable, c.storesResult = true, true
	s.joinable[c.table].add(c)
}

// addPrivate adds a call that no later caller joins, and whose result is not stored.
func (s *callSet) addPrivate(c *Call) {
	if s.unjoinable == nil {
		s.unjoinable = make(map[*Call]struct{})
	}
	c.joinable, c.storesResult = false, false
	s.unjoinable[c] = struct{}{}
}

// supersede turns a joinable call into a private one, because the call began before an invalidation and may end with the
// old value. The callers that already wait get that value, because they came before the invalidation too. But the value
// is not stored, and later callers start a new call.
func (s *callSet) supersede(c *Call) {
	s.makePrivate(c)
	s.superseded.Add(1)
}

func (s *callSet) makePrivate(c *Call) {
	s.remove(c)
	s.addPrivate(c)
}

// supersedeKey supersedes the calls of a key, except spared, which may be nil.
func (s *callSet) supersedeKey(hash uint64, key string, spared *Call) {
	for t := range tableCount {
		if c := s.find(t, hash, key); c != nil && c != spared {
			s.supersede(c)
		}
	}
}

// supersedePrefix supersedes the calls of all keys that begin with prefix.
func (s *callSet) supersedePrefix(prefix string) {
	for t := range tableCount {
		for c := range s.joinable[t].all {
			if strings.HasPrefix(c.key, prefix) {
				s.supersede(c)
			}
		}
	}
}

// remove takes a call out of the set, whether it is joinable or not.
func (s *callSet) remove(c *Call) {
	if !c.joinable {
		delete(s.unjoinable, c)
		return
	}
	c.joinable = false
	s.joinable[c.table].remove(c)
}

// all returns all calls of the set, whether they are joinable or not.
func (s *callSet) all() []*Call {
	all := slices.Collect(maps.Keys(s.unjoinable))
	for t := range tableCount {
		all = slices.AppendSeq(all, s.joinable[t].all)
	}
	return all
}

// A callTable is a hash table from keys to calls, with chaining. Unlike a Go map, it reuses the hash that has chosen the
// shard, and removes a call without reading its key. That makes fetches 6 % faster. The zero value is empty.
type callTable struct {
	buckets []*Call // each is a list, linked by Call.next; the length is 0 or a power of two
	len     int
}

// bucket returns the head of the list for a hash. It skips the low bits, which have chosen the shard and are the same
// for all calls of the table.
func (t *callTable) bucket(hash uint64) **Call {
	return &t.buckets[hash/shardCount&uint64(len(t.buckets)-1)]
}

// find returns the call of a key, or nil.
func (t *callTable) find(hash uint64, key string) *Call {
	if t.len == 0 {
		return nil
	}
	c := *t.bucket(hash)
	for c != nil && (c.hash != hash || c.key != key) {
		c = c.next
	}
	return c
}

// add adds a call. The table must not have another call of the same key.
func (t *callTable) add(c *Call) {
	if 2*t.len >= len(t.buckets) {
		old := *t
		*t = callTable{buckets: make([]*Call, max(2*len(old.buckets), 8))}
		for other := range old.all {
			t.add(other)
		}
	}
	b := t.bucket(c.hash)
	c.next, *b = *b, c
	t.len++
}

// remove removes a call that was added, unless it is gone already.
func (t *callTable) remove(c *Call) {
	for link := t.bucket(c.hash); *link != nil; link = &(*link).next {
		if *link == c {
			*link, c.next = c.next, nil
			t.len--
			return
		}
	}
}

// all iterates over the calls. The body of the loop may remove the call that it was given.
func (t *callTable) all(yield func(*Call) bool) {
	if t.len == 0 {
		return // buckets never shrinks: after one large GetMany, each RemovePrefix would scan all of it
	}
	for _, c := range t.buckets {
		for c != nil {
			next := c.next
			if !yield(c) {
				return
			}
			c = next
		}
	}
}
