package engine

import (
	"hash/maphash"
	"iter"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/wire"
	"github.com/peercache/peercache/lru"
)

const (
	// After a sweep, the next one waits for sweepPause, and entryPause for each entry. A sweep takes about 100 ns for
	// an entry. So sweeps take a twentieth of a core, whatever the size of the cache.
	sweepPause = 100 * time.Millisecond
	entryPause = 2 * time.Microsecond

	// maxPrefixes is how many prefixes may wait for a sweep. Each RemovePrefix copies them: 20 µs for so many.
	maxPrefixes = 1 << 10

	// maxRenewed is how many keys of a shard may be stored under such prefixes before the sweep begins early: as many
	// as may have tombstones (arbitrary).
	maxRenewed = maxTombstones
)

// A memory is the LRU of a cache, without the records of removed prefixes.
//
// To find these records takes a sweep over all keys. A lone RemovePrefix sweeps at once. If more follow, their prefixes
// are pending until one sweep serves them all. Meanwhile each access to a key first drops its record, if that is from
// before a pending prefix. It must be first:
//
//  1. a Get reads an old record;
//  2. the sweep drops the record and forgets the prefix;
//  3. the Get finds no pending prefix, and returns the value (TestRemovedPrefixIsNeverRead).
//
// The methods of the LRU that count or visit all records still have the removed ones. Their callers look each key up
// again, or call sweep first.
//
// An index of the keys would need no sweep, but every entry and every load would pay for it.
type memory struct {
	records
	pending atomic.Pointer[prefixes] // nil in nearly all caches at nearly all times
	seed    maphash.Seed
	renewed *[shardCount]renewedKeys // nil until the first prefix is pending

	sweeping sync.Mutex // held for a whole sweep

	mu       sync.Mutex // guards the fields below, and changes of pending
	removals uint64
	due      int64       // when the next sweep may begin
	timer    *time.Timer // starts it; nil if none is set
}

// records is always a *lru.Cache[record]. No field or method of this package may name that type: the compiler would
// compile the LRU again in each package that imports peercache, in half a second. Calls for one key go through lruOf,
// which lets their arguments stay on the stack.
type records interface {
	All(now int64) iter.Seq2[string, record]
	Bytes() int64
	Clear()
	Hot(minHeat int, now int64) iter.Seq2[lru.Entry[record], int]
	HotKeys(n int) []lru.HotKey
	Hottest(n int, now int64) []lru.Entry[record]
	HottestOf(n int, now int64, wanted func(key string, rec record) bool) []lru.Entry[record]
	KeysFunc(match func(key []byte) bool) iter.Seq[string]
	Len() int
	MajorLen() int
	MakeRoom(key string, size int64, heat int, now int64) bool
	Resize(maxBytes, now int64)
	Stats() lru.Stats
	Warm(key string, heat int)
}

func lruOf(m *memory) *lru.Cache[record] { return m.records.(*lru.Cache[record]) }

// renewedKeys are keys of one shard that were stored under a pending prefix.
type renewedKeys struct {
	mu    sync.Mutex        // guards after, and is held while a record is dropped
	after map[string]uint64 // the number of the key's latest prefix at that time
}

func newMemory(records *lru.Cache[record]) memory {
	return memory{records: records, seed: maphash.MakeSeed(), due: clock.Past}
}

// The methods of the LRU for one key.

func (m *memory) Use(key string, at int64) (rec record, dropAt int64, ok bool) {
	m.dropRemoved(key)
	return lruOf(m).Use(key, at)
}

func (m *memory) Peek(key string, at int64) (record, bool) {
	m.dropRemoved(key)
	return lruOf(m).Peek(key, at)
}

func (m *memory) PeekTerms(key string, at int64) (rec record, dropAt int64, ok bool) {
	m.dropRemoved(key)
	return lruOf(m).PeekTerms(key, at)
}

func (m *memory) Update(key string, at int64, f func(record, lru.Terms) (record, lru.Terms)) bool {
	m.dropRemoved(key)
	return lruOf(m).Update(key, at, f)
}

// Set needs the mutex of the key's shard.
func (m *memory) Set(key string, at int64, rec record, terms lru.Terms) bool {
	m.renewLocked(key)
	return lruOf(m).Set(key, at, rec, terms)
}

func (m *memory) Remove(key string)      { lruOf(m).Remove(key) }
func (m *memory) Prefetch(keys []string) { lruOf(m).Prefetch(keys) }

// dropRemoved drops the record of a key if it is from before a pending prefix. It is inlined into the path of a hit.
func (m *memory) dropRemoved(key string) {
	if m.pending.Load() != nil {
		m.drop(key, false)
	}
}

// renewLocked is dropRemoved for a key that is stored next. The new record is not dropped.
func (m *memory) renewLocked(key string) {
	if m.pending.Load() != nil && m.drop(key, true) {
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.timer != nil {
			m.timer.Reset(0)
		}
	}
}

// drop does the work of dropRemoved, or with renews that of renewLocked. It reports whether maxRenewed is reached now.
func (m *memory) drop(key string, renews bool) (full bool) {
	if m.pending.Load().latest(key) == 0 {
		return false
	}
	r := &m.renewed[maphash.String(m.seed, key)%shardCount]
	r.mu.Lock()
	defer r.mu.Unlock()
	latest := m.pending.Load().latest(key) // again: a sweep may have ended, and forgotten that the key is renewed
	if r.after[key] >= latest {
		return false
	}
	m.Remove(key)
	if !renews {
		return false
	}
	if r.after == nil {
		r.after = make(map[string]uint64)
	}
	r.after[strings.Clone(key)] = latest
	return len(r.after) >= maxRenewed
}

// removePrefixLocked removes the records whose keys begin with prefix. The caller holds the mutexes of all shards. If
// the result is true, it calls sweep when it has released them.
func (m *memory) removePrefixLocked(prefix string) (sweeps bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.renewed == nil {
		m.renewed = new([shardCount]renewedKeys)
	}
	m.removals++
	pending := m.pending.Load().with(strings.Clone(prefix), m.removals)
	m.pending.Store(pending)
	if m.due <= clock.Now() || len(pending.all) >= maxPrefixes {
		m.due = clock.Never // the sweep sets it
		return true
	}
	m.armLocked()
	return false
}

// armLocked makes sure that a sweep begins when it is due.
func (m *memory) armLocked() {
	if m.timer == nil && m.due != clock.Never && m.pending.Load() != nil {
		m.timer = time.AfterFunc(time.Duration(m.due-clock.Now()), m.sweep)
	}
}

// sweep drops the records of all prefixes that are pending when it is called. Gets go on meanwhile.
func (m *memory) sweep() {
	m.sweeping.Lock()
	defer m.sweeping.Unlock()
	swept := m.beginSweep()
	if swept == nil {
		return
	}
	for key := range m.KeysFunc(func(key []byte) bool { return swept.latest(wire.String(key)) > 0 }) {
		m.drop(key, false)
	}
	m.endSweep(swept.last, sweepPause+time.Duration(m.Len())*entryPause)
	for i := range m.renewed {
		m.renewed[i].forget(swept.last)
	}
}

// beginSweep returns the pending prefixes. If there are any, no other sweep is due before endSweep.
func (m *memory) beginSweep() *prefixes {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.timer != nil {
		m.timer.Stop()
		m.timer = nil
	}
	pending := m.pending.Load()
	if pending != nil {
		m.due = clock.Never
	}
	return pending
}

// endSweep forgets the prefixes up to a number.
func (m *memory) endSweep(last uint64, pause time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.pending.Store(m.pending.Load().after(last))
	m.due = clock.After(clock.Now(), pause)
	m.armLocked()
}

// forget forgets the keys that were stored under prefixes up to a number.
func (r *renewedKeys) forget(last uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if maps.DeleteFunc(r.after, func(_ string, number uint64) bool { return number <= last }); len(r.after) == 0 {
		r.after = nil
	}
}
