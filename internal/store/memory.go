package store

import (
	"hash/maphash"
	"iter"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/peercache/peercache/internal/base/clock"
	"github.com/peercache/peercache/lru"
)

const (
	// After a sweep, the next one waits for sweepPause, plus sweepPausePerEntry for each entry of the cache. A sweep
	// takes about 100 ns for an entry. So sweeps take a twentieth of a core at most, whatever the size of the cache.
	sweepPause         = 100 * time.Millisecond
	sweepPausePerEntry = 2 * time.Microsecond

	// maxPendingPrefixes is how many prefixes may be pending before a sweep begins without a pause. Each RemovePrefix
	// copies the pending prefixes, which takes 20 µs for so many.
	maxPendingPrefixes = 1 << 10

	// sweepWait is how long a RemovePrefix waits for the sweep that it starts. Until the sweep has freed the removed entries, a full
	// cache evicts others in their place. A longer wait would use up the two seconds for acknowledgements.
	sweepWait = 250 * time.Millisecond

	// maxRewritten is how many keys of a shard may be stored under pending prefixes before the sweep begins early. It is
	// as many as may have tombstones (arbitrary).
	maxRewritten = maxTombstones
)

// A memory is the LRU of a cache, with the ability to remove all keys that begin with a prefix.
//
// To find the records of a prefix takes a sweep over all keys. A single RemovePrefix sweeps at once. If more calls
// follow soon, their prefixes are pending until one sweep serves them all. While a prefix is pending, each access to a
// key first drops the key's record if that was stored before the prefix was removed. The check must come before the
// read. Otherwise this could happen:
//
//  1. a Get reads an old record;
//  2. the sweep drops the record and forgets the prefix;
//  3. the Get finds no pending prefix, and returns the value (TestRemovedPrefixIsNeverRead).
//
// The methods of the LRU that count or visit all records still see the records of pending prefixes. Their callers have
// to look each key up again, or to call sweep first.
//
// A sorted index of the keys would need no sweep, but it would cost memory for every entry and time for every load.
type memory struct {
	records
	pending   atomic.Pointer[prefixes] // the removed prefixes that no sweep has finished; nil in nearly all caches at nearly all times
	seed      maphash.Seed
	rewritten *[shardCount]rewrittenKeys // nil until the first prefix is pending
	account   *removalAccount            // counts the pending prefixes

	sweeping sync.Mutex // held for a whole sweep

	mu       sync.Mutex  // guards the fields below, and changes of pending
	removals uint64      // counts the calls of removePrefixLocked, and so numbers the prefixes
	sweepAt  int64       // when the next sweep may begin; clock.Never while one runs or is about to
	timer    *time.Timer // starts the next sweep; nil if none is set
}

// records is always a *lru.Cache[record]. No field or method of this package may name that type, because the compiler
// would then compile the generic LRU again in each package that imports peercache, which takes half a second. The
// methods for one key are not in the interface. They are called through lruOf, so that their arguments do not escape to
// the heap.
type records interface {
	Bytes() int64
	Clear()
	Close()
	HotFunc(minHeat int, now int64, match func(key []byte) bool) iter.Seq2[lru.Entry[record], int]
	HotKeys(n int) []lru.HotKey
	Hottest(n int, now int64) []lru.Entry[record]
	HottestOf(n int, now int64, wanted func(key string, rec record) bool) []lru.Entry[record]
	KeysFunc(match func(key []byte) bool) iter.Seq[string]
	Len() int
	MajorLen() int
	MakeRoom(key string, size int64, heat int, now int64) bool
	RemoveExpired(now int64)
	Resize(maxBytes, now int64)
	Retire()
	Stats() lru.Stats
	Warm(key string, heat int)
}

func lruOf(m *memory) *lru.Cache[record] { return m.records.(*lru.Cache[record]) }

// rewrittenKeys are keys that were stored while a prefix of theirs was pending. Their records are newer than the removal
// of the prefix, so neither a read nor the sweep may drop them. The keys are spread over shardCount of these sets.
type rewrittenKeys struct {
	mu           sync.Mutex        // guards afterRemoval, and is held while a record is dropped
	afterRemoval map[string]uint64 // for each key, the number of the latest removal that matched it when it was stored
}

func newMemory(records *lru.Cache[record], account *removalAccount) memory {
	return memory{records: records, seed: maphash.MakeSeed(), account: account}
}

// The following methods are those of the LRU for one key, but they never find a record of a removed prefix.

func (m *memory) Use(key string, at int64) (rec record, dropAt int64, ok bool) {
	m.dropIfRemoved(key)
	return lruOf(m).Use(key, at)
}

func (m *memory) Peek(key string, at int64) (record, bool) {
	m.dropIfRemoved(key)
	return lruOf(m).Peek(key, at)
}

func (m *memory) PeekTerms(key string, at int64) (rec record, dropAt int64, ok bool) {
	m.dropIfRemoved(key)
	return lruOf(m).PeekTerms(key, at)
}

func (m *memory) Update(key string, at int64, f func(record, lru.Terms) (record, lru.Terms)) bool {
	m.dropIfRemoved(key)
	return lruOf(m).Update(key, at, f)
}

// Set stores a record. The caller holds the mutex of the key's shard, so that no prefix is removed meanwhile.
func (m *memory) Set(key string, at int64, rec record, terms lru.Terms) bool {
	m.noteWriteLocked(key)
	return lruOf(m).Set(key, at, rec, terms)
}

func (m *memory) Remove(key string)      { lruOf(m).Remove(key) }
func (m *memory) Prefetch(keys []string) { lruOf(m).Prefetch(keys) }

// dropIfRemoved drops the record of a key if it was stored before a pending prefix of the key was removed. It is small
// enough to be inlined into the path of a hit.
func (m *memory) dropIfRemoved(key string) {
	if m.pending.Load() != nil {
		m.drop(key, false)
	}
}

// noteWriteLocked is dropIfRemoved for a key that the caller is about to store. It also adds the key to the rewritten
// keys, so that the new record is not dropped. If these have become too many, it makes the next sweep begin now.
func (m *memory) noteWriteLocked(key string) {
	if m.pending.Load() != nil && m.drop(key, true) {
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.timer != nil {
			m.timer.Reset(0)
		}
	}
}

// drop does the work of dropIfRemoved, or that of noteWriteLocked if isWrite is true. It reports whether it has added a
// key to a set of rewritten keys that now has maxRewritten or more. A key of several KiB lowers that limit, as if all were so long.
func (m *memory) drop(key string, isWrite bool) (full bool) {
	if m.pending.Load().latest(key) == 0 {
		return false
	}
	r := &m.rewritten[maphash.String(m.seed, key)%shardCount]
	r.mu.Lock()
	defer r.mu.Unlock()
	latest := m.pending.Load().latest(key) // again: a sweep may have ended, and forgotten that the key was stored again
	if r.afterRemoval[key] >= latest {
		return false
	}
	m.Remove(key)
	if !isWrite {
		return false
	}
	if r.afterRemoval == nil {
		r.afterRemoval = make(map[string]uint64)
	}
	r.afterRemoval[strings.Clone(key)] = latest
	return len(r.afterRemoval)*max(len(key)>>10, 1) >= maxRewritten
}

// removePrefixLocked makes a prefix pending, so that no read finds its old records any more. The caller holds the
// mutexes of all shards. If the result is true, the caller has to call startSweep after it has released them. Otherwise a
// timer starts the sweep. The result is false while a sweep runs, or each call would queue for a whole sweep of its own.
func (m *memory) removePrefixLocked(prefix string) (sweeps bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.rewritten == nil {
		m.rewritten = new([shardCount]rewrittenKeys)
	}
	m.removals++
	pending := m.pending.Load().with(strings.Clone(prefix), m.removals)
	m.setPendingLocked(pending)
	if m.sweepAt <= clock.Now() || len(pending.all) >= maxPendingPrefixes && m.sweepAt != clock.Never {
		m.sweepAt = clock.Never // the sweep sets it
		return true
	}
	m.setTimerLocked()
	return false
}

func (m *memory) setPendingLocked(pending *prefixes) {
	m.account.add(pending.bytes() - m.pending.Swap(pending).bytes())
}

// pendingBytes returns the memory of the pending prefixes, which a sweep frees.
func (m *memory) pendingBytes() int64 { return int64(m.pending.Load().bytes()) }

// setTimerLocked makes sure that a sweep begins at sweepAt if a prefix is pending. While a sweep runs, it leaves that to
// endSweep.
func (m *memory) setTimerLocked() {
	if m.timer == nil && m.sweepAt != clock.Never && m.pending.Load() != nil {
		m.timer = time.AfterFunc(time.Duration(m.sweepAt-clock.Now()), m.sweep)
	}
}

// startSweep sweeps on a new goroutine, and waits for up to sweepWait. Close ends that sweep, because it leaves no keys.
func (m *memory) startSweep() {
	done := make(chan struct{})
	go func() {
		defer close(done)
		m.sweep()
	}()
	select {
	case <-done:
	case <-time.After(sweepWait):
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
	for key := range m.KeysFunc(func(key []byte) bool { return swept.latest(unsafe.String(unsafe.SliceData(key), len(key))) > 0 }) {
		m.drop(key, false)
	}
	m.endSweep(swept.last, sweepPause+time.Duration(m.Len())*sweepPausePerEntry)
	for i := range m.rewritten {
		m.rewritten[i].forget(swept.last)
	}
}

// beginSweep returns the pending prefixes, or nil. If there are any, it keeps the timer from starting another sweep
// until endSweep.
func (m *memory) beginSweep() *prefixes {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.timer != nil {
		m.timer.Stop()
		m.timer = nil
	}
	pending := m.pending.Load()
	if pending != nil {
		m.sweepAt = clock.Never
	}
	return pending
}

// endSweep forgets the prefixes with numbers up to last, whose records are gone now. The next sweep may begin after
// pause.
func (m *memory) endSweep(last uint64, pause time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.setPendingLocked(m.pending.Load().after(last))
	m.sweepAt = clock.After(clock.Now(), pause)
	m.setTimerLocked()
}

// forget forgets the keys that only prefixes with numbers up to last had matched. These prefixes are no longer pending.
func (r *rewrittenKeys) forget(last uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.afterRemoval, func(_ string, number uint64) bool { return number <= last })
	if len(r.afterRemoval) == 0 {
		r.afterRemoval = nil
	}
}
