package engine

import (
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/ring"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
	"github.com/peercache/peercache/lru"
)

// Entries are the values of one cache in this process's memory. They decide whether an item may be served.
//
// Reading takes no lock, unless another call is changing the same shard of the LRU. A caller that stores or drops
// the item of a key holds the mutex of the key's shard, or it could undo an invalidation.
type Entries struct {
	lru      memory
	gets     getCounters
	staleFor int64

	// In a cache on a node, otherwise nil.
	rings *atomic.Pointer[ring.Ring]
	fence *invalidation.Fence

	changes *changes // nil without an OriginLag
	cfg     *Config
	seed    uint64 // of the hash that finds owners
}

// newEntries returns empty entries. cluster is nil in a cache without a node.
func newEntries(cfg *Config, cluster Cluster) *Entries {
	m := &Entries{
		lru:      newMemory(lru.New(lru.Options[record]{MaxBytes: cfg.MaxBytes})),
		gets:     newGetCounters(),
		staleFor: int64(cfg.StaleFor),
		changes:  newChanges(cfg),
		cfg:      cfg,
		seed:     consistenthash.Seed(cfg.Name),
	}
	if cluster != nil {
		m.rings, m.fence = cluster.Rings(), cluster.Protocol().Fence()
	}
	return m
}

// A Sight is the result of [Entries.Find].
type Sight uint8

// The sights.
const (
	Miss  Sight = iota
	Hit         // a value that needs no closer look
	Doubt       // [Engine.Get] decides whether the item may be served
)

// Find returns the value of a key for a caller in this process. Most Gets do no more than this: no allocation and no
// lock. It counts the Get, unless it is in doubt.
//
// It reads the exact clock. A time that a timer updates would be cheaper, but is old after the process
// was stopped, until the timer has run (TestNoExpiredValueAfterProcessWasStopped).
func (m *Entries) Find(key string) (bytes string, value Ref, seen Sight) {
	// Look the key up without a time first: a miss then does not read the clock.
	m.lru.dropRemoved(key) // as memory.Use does, which would be one more call
	rec, dropAt, ok := lruOf(&m.lru).Use(key, clock.Past)
	if !ok {
		m.gets.miss()
		return "", nil, Miss
	}
	at := clock.Now()
	switch {
	case dropAt <= at:
		m.lru.Use(key, at) // which drops it
		m.gets.miss()
		return "", nil, Miss
	case !m.isPlain(rec, dropAt, at):
		return "", nil, Doubt
	case rec.has(inflatedRecord):
		value = rec.ref
	case rec.ref == nil:
		bytes = rec.bytes()
	default:
		return "", nil, Doubt
	}
	m.gets.hit(rec.has(copiedRecord))
	return bytes, value, Hit
}

// isPlain reports whether a record is a value that needs no renewal, was stored under the current ring, and has
// seen no pause since. A final one is not: a loader that gets it has to know.
func (m *Entries) isPlain(rec record, dropAt, at int64) bool {
	return dropAt-int64(max(rec.lead(), 0))-at > m.staleFor && !rec.has(notFoundRecord|finalRecord) &&
		(m.rings == nil || rec.ring() == m.rings.Load().Version && m.fence.Passes(at))
}

// use is lookAt for a peer that asks: it counts as a use of the entry.
func (m *Entries) use(key string, at int64) (it item, stale, ok bool) {
	rec, dropAt, ok := m.lru.Use(key, at)
	if !ok {
		return it, false, false
	}
	return m.judge(key, rec, dropAt, at)
}

// lookAt returns the item of a key if it may be served at a time. It counts nothing.
func (m *Entries) lookAt(key string, at int64) (it item, stale, ok bool) {
	rec, dropAt, ok := m.lru.PeekTerms(key, at)
	if !ok {
		return it, false, false
	}
	return m.judge(key, rec, dropAt, at)
}

func (m *Entries) look(key string) (it item, stale, ok bool) { return m.lookAt(key, clock.Now()) }

// fresh returns the item of a key if it has not expired.
func (m *Entries) fresh(key string) (item, bool) {
	it, stale, ok := m.look(key)
	return it, ok && !stale
}

// lookAlsoAtDoubted is lookAt, but also returns an item that this process doubts because it is cut off.
func (m *Entries) lookAlsoAtDoubted(key string, at int64) (it item, stale, ok bool) {
	rec, dropAt, ok := m.lru.PeekTerms(key, at)
	if !ok {
		return it, false, false
	}
	return m.judgeAlsoDoubted(key, rec, dropAt, at)
}

// has reports whether a key has an item that may be served, fresh or stale, if need be.
func (m *Entries) has(key string) bool {
	_, _, ok := m.lookAlsoAtDoubted(key, clock.Now())
	return ok
}

func (m *Entries) isCutOff() bool { return m.fence != nil && m.fence.IsCutOff() }

// reprieve returns the item of a key whose reload has failed, in a process that is cut off. The item is then served
// for some seconds without a further reload.
func (m *Entries) reprieve(key string, timedOut bool) (item, bool) {
	at := clock.Now()
	held, _, ok := m.lookAlsoAtDoubted(key, at)
	if ok && m.fence.Doubts(held.epoch) {
		m.update(key, at, func(it *item) {
			if it.epoch == held.epoch { // otherwise a load has replaced it meanwhile
				it.epoch = m.fence.Reprieve(timedOut)
			}
		})
	}
	return held, ok
}

// failure returns the error of the key's last load, for ErrorTTL after it.
func (m *Entries) failure(key string) error {
	at := clock.Now()
	rec, dropAt, ok := m.lru.PeekTerms(key, at)
	if it := rec.item(dropAt, m.cfg); ok && it.isFailure() && !m.isFencedOff(&it, at) {
		return it.failure()
	}
	return nil
}

// judge decides whether a record that the LRU has at a time may be served. It is stale if only StaleFor allows that.
func (m *Entries) judge(key string, rec record, dropAt, at int64) (it item, stale, ok bool) {
	if it, stale, ok = m.judgeAlsoDoubted(key, rec, dropAt, at); ok && m.fence != nil && m.fence.Doubts(it.epoch) {
		return it, false, false
	}
	return it, stale, ok
}

func (m *Entries) judgeAlsoDoubted(key string, rec record, dropAt, at int64) (it item, stale, ok bool) {
	it = rec.item(dropAt, m.cfg)
	if it.copied && it.freshUntil() <= at || it.isFailure() || m.isFencedOff(&it, at) {
		return it, false, false
	}
	if m.rings == nil {
		return it, it.expires <= at, true
	}
	r := m.rings.Load()
	if it.ring != r.Version {
		if it, ok = m.reconsider(key, it, r, at); !ok {
			return it, false, false
		}
	}
	if fresh := it.freshUntil() > at; fresh || !it.canBeStale() {
		return it, false, fresh
	}
	stale = r.Prefers(m.hash(key), ring.Preferred(m.cfg.Replicas), at)
	return it, stale, stale
}

// isFencedOff reports whether an item may be from before a pause of the process.
func (m *Entries) isFencedOff(it *item, at int64) bool {
	return m.fence != nil && !m.fence.Open(at) && !m.fence.Admits(it.epoch, at)
}

// reconsider judges an item under a newer ring than the one it was stored under. Usually an item becomes a copy
// when its holders have it: see package handoff. They may never answer. So it also does when neither this ring nor a
// recent one has the process in the key's preference list, unless it is entrusted to the process. Until that is
// decided, every hit calls reconsider.
func (m *Entries) reconsider(key string, it item, r *ring.Ring, at int64) (item, bool) {
	if !r.Stage.ServesMemory() {
		return it, true // for a peer, which says what must have been applied
	}
	until := r.PreferredUntil(m.hash(key), ring.Preferred(m.cfg.Replicas), at)
	if r.Stage.KeepsFullTTL() && !it.copied && until > at && until != clock.Never {
		return it, true
	}
	var seen item
	ok := m.update(key, at, func(it *item) {
		switch {
		case it.isFailure(): // it has replaced the item meanwhile
		case !r.Stage.KeepsFullTTL():
			it.ring = r.Version
			it.asCopy(clock.After(r.LeftAt, m.cfg.copyTTL()))
		case it.copied || until == clock.Never || it.custody == entrusted:
			it.ring = r.Version
		case until <= at:
			it.ring = r.Version
			it.asCopy(clock.After(at, m.cfg.copyTTL()))
		}
		seen = *it
	})
	return seen, ok && !seen.isFailure()
}

func (m *Entries) hash(key string) uint64 { return consistenthash.Hash(m.seed, key) }

// newItem returns an item of an encoded value, or of "not found". Its first reader decodes it for all.
func (m *Entries) newItem(bytes string, notFound bool, expires int64) item {
	switch {
	case notFound && bytes == "":
		return item{notFound: true, expires: expires}
	case notFound:
		err := m.cfg.Errors.Decode(&transport.Answer{Status: wire.Status_NOT_FOUND, Value: bytes, Text: ErrNotFound.Error()})
		return notFoundOf(err, uint32(len(bytes))+2*errorOverhead, bytes, expires)
	}
	it := item{bytes: bytes, size: uint32(len(bytes)), expires: expires}
	if m.cfg.Decode != nil {
		it.decoded = new(decoded)
	}
	return it
}

// itemOf returns an item of a value that was loaded or set here. A cache without a node keeps the Go value itself.
func (m *Entries) itemOf(v Value, expires int64) item {
	if m.cfg.Decode != nil && m.rings == nil {
		return item{value: v.Decoded, inflated: true, size: uint32(v.Size), expires: expires}
	}
	return m.newItem(v.Bytes, false, expires)
}

// keepLocked stores an item.
func (m *Entries) keepLocked(key string, it *item, at int64) {
	it.final = it.final || m.changes.mayBeFinal(key, it, at)
	rec, terms := recordOf(it, m.cfg)
	m.lru.Set(key, at, rec, terms)
}

// forget drops the item of a key. Its flights continue: their results are at least as new.
func (m *Entries) forget(key string) { m.lru.Remove(key) }

// update makes f change the item of a key in one step, if the LRU still has it, and reports
// whether it did. f may run twice and must not call the entries.
func (m *Entries) update(key string, at int64, f func(it *item)) bool {
	return m.lru.Update(key, at, func(rec record, t lru.Terms) (record, lru.Terms) {
		it := rec.item(t.Expires, m.cfg)
		it.valueSize = uint32(t.Size - it.charge())
		f(&it)
		return recordOf(&it, m.cfg)
	})
}

// wantEarly notes a request for an entry that is about to expire, and reports whether it is the second. Then the
// entry is to be reloaded, once. So a key that is rarely requested just expires.
func (m *Entries) wantEarly(key string, at int64) (reload bool) {
	kept := m.update(key, at, func(it *item) {
		due := !it.copied && it.lead > 0 && it.renewAt() <= at // another item may have replaced it
		if reload = due && it.wanted; reload {
			it.lead = 0
		}
		it.wanted = due
	})
	return kept && reload
}

// The pause between failed loads that are to replace a stale item.
const (
	retryFirst   = 100 * time.Millisecond
	retryLongest = 5 * time.Second
)

// postpone delays the next load that is to replace a stale item: by twice the last pause, less up
// to a fifth at random, so that loads that failed together are not repeated together. A fresh item is
// not reloaded before it is stale.
func (m *Entries) postpone(key string) {
	at := clock.Now()
	m.update(key, at, func(it *item) {
		if !it.canBeStale() {
			return
		}
		pause := min(retryFirst<<min(it.failures, 10), retryLongest)
		it.failures = min(it.failures, 100) + 1
		it.lead = min(time.Duration(it.expires-at)-(pause-rand.N(pause/5)), 0)
	})
}
