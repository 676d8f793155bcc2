package peercache

import (
	"cmp"
	"hash/maphash"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/lru"
)

// The memory of one cache in this process: an LRU cache of records and, in shards, the flights that
// will fill it. Storing and removing happen under the shard's mutex, in one step with the
// flights of the key. A hit takes no lock.

// shardCount bounds how many goroutines can start or end flights at once without waiting for
// each other. 64 is plenty for any machine and costs 25 KiB (arbitrary).
const shardCount = 64

// A store is what one cache holds in one process.
type store struct {
	seed   maphash.Seed
	shards [shardCount]shard
	items  *lru.Cache[record]
	born   int64 // when the cache was made
	gets   getCounters

	view      *atomic.Pointer[ring] // nil for a cache without a node
	hash      uint64                // seed of the hash that finds owners
	preferred int                   // length of a key's preference list
	copyTTL   time.Duration
	staleFor  time.Duration
	errorTTL  time.Duration
	spare     *sync.Pool // of flights that can be used again; nil in a cache with replicas, whose hedger keeps them

	nests atomic.Bool // its batch loader has waited for other keys: see flightKind

	// In a cache on a node.
	fence     *invalidation.Fence
	pruned    func(invalidation.VersionVector)           // called with pruned tombstones, before a fetch can miss them
	arrived   func(invalidation.ID) bool                 // reports whether an invalidation is applied in this process
	clearing  sync.Mutex                                 // held while everything is dropped
	clears    atomic.Pointer[invalidation.VersionVector] // tombstones of Clears, which cover all keys
	clearedAt int64                                      // when the last Clear came; guarded by clearing
	prefixes  atomic.Pointer[prefixTombstones]           // nil if there are none; replaced while clearing is held
}

type shard struct {
	counters

	mu         sync.Mutex // guards the fields below
	closed     bool
	flights    [flightKinds]flightTable
	unlisted   map[*flight]struct{} // the superseded flights that have not ended: Close must find them
	tombstones tombstones

	_ [64]byte // keeps neighbours off this shard's last cache line
}

func newStore(hash uint64, opts Options, node cluster) *store {
	s := &store{
		seed:      maphash.MakeSeed(),
		items:     lru.New[record](lru.Options[record]{MaxBytes: opts.MaxBytes}),
		born:      clock.Now(),
		gets:      newGetCounters(),
		hash:      hash,
		preferred: max(preferenceSize, 2+opts.Replicas),
		copyTTL:   max(opts.CopyTTL, 0),
		staleFor:  opts.StaleFor,
		errorTTL:  opts.ErrorTTL,
	}
	if node != nil {
		if opts.Replicas == 0 {
			s.spare = new(sync.Pool) // its own: channels belong to a bubble of synctest
		}
		s.view = node.views()
		s.fence = node.protocol().Fence()
		s.pruned = node.protocol().Pruned
		s.arrived = node.protocol().Applied
	}
	return s
}

func (s *store) shard(key string) *shard {
	sh, _ := s.locate(key)
	return sh
}

// locate returns the shard of a key, and the key's hash for the tables of flights.
func (s *store) locate(key string) (sh *shard, hash uint64) {
	hash = maphash.String(s.seed, key)
	return &s.shards[hash%shardCount], hash
}

// A lookup is the result of looking for a record in memory.
type lookup uint8

const (
	missing  lookup = iota
	plain           // a value that may be served: not expired, stored under the current ring, and no pause since
	doubtful        // judge decides whether it may be served
)

// get returns the record of a key for a caller in this process, and when the LRU drops it. Most
// hits do no more than this: no allocation and no lock. It counts the Get, unless the record is doubtful.
//
// It reads the exact clock. A time that a timer updates would be cheaper, but is old after the process
// was stopped, until the timer has run (TestNoExpiredValueAfterProcessWasStopped).
func (s *store) get(key string) (rec record, expires int64, seen lookup) {
	// Look the key up without a time first: a miss then does not read the clock.
	rec, expires, ok := s.items.Use(key, clock.Past)
	if !ok {
		s.gets.miss()
		return rec, 0, missing
	}
	at := clock.Now()
	seen = s.classify(rec, expires, at)
	switch {
	case seen == plain:
		s.gets.hit(rec.has(copiedRecord))
	case expires <= at:
		// Only a look-up with the time makes the LRU drop an expired record. The Get is a miss, also
		// if another record has come meanwhile: store.join finds that.
		s.items.Use(key, at)
		s.gets.miss()
		return record{}, 0, missing
	}
	return rec, expires, seen
}

// classify reports whether a record that was found at a time has to be judged.
func (s *store) classify(rec record, expires, at int64) lookup {
	if expires-rec.lead()-at <= int64(s.staleFor) || rec.has(notFoundRecord) ||
		s.view != nil && (rec.ring() != s.view.Load().version || !s.fence.Passes(at)) {
		return doubtful
	}
	return plain
}

// getForPeer returns the item of a key for a peer that asks at a time. It counts as a use, but
// not as a Get.
func (s *store) getForPeer(key string, at int64) (it item, stale, ok bool) {
	s.shard(key).served.Add(1)
	rec, expires, ok := s.items.Use(key, at)
	if !ok {
		return it, false, false
	}
	return s.judge(key, rec, expires, at)
}

// look returns the item of a key if it may be served. It counts nothing.
func (s *store) look(key string) (it item, stale, ok bool) {
	rec, expires, ok := s.items.PeekTerms(key, clock.Past)
	if !ok {
		return it, false, false
	}
	return s.judge(key, rec, expires, clock.Now())
}

// judge decides whether a record of the LRU may be served by this process at a time. It is stale
// if only StaleFor allows that.
func (s *store) judge(key string, rec record, expires, at int64) (it item, stale, ok bool) {
	it = s.itemOf(rec, expires)
	if expires <= at || it.copied && it.expires <= at || it.isFailure() {
		return it, false, false
	}
	if s.view == nil {
		return it, it.expires <= at, true
	}
	if s.isFencedOff(&it, at) {
		return it, false, false
	}
	r := s.view.Load()
	if it.ring != r.version {
		if it, ok = s.reconsider(key, it, r, at); !ok {
			return it, false, false
		}
	}
	if it.expires > at || it.copied {
		return it, false, it.expires > at
	}
	stale = r.prefers(consistenthash.Hash(s.hash, key), s.preferred, at)
	return it, stale, stale
}

// isFencedOff reports whether an item may be from before a pause of the process.
func (s *store) isFencedOff(it *item, at int64) bool {
	return s.fence != nil && !s.fence.Open(at) && !s.fence.Admits(it.pauses, at)
}

// failure returns the error of the key's last load, for ErrorTTL after it.
func (s *store) failure(key string) error {
	at := clock.Now()
	rec, expires, ok := s.items.PeekTerms(key, at)
	if it := s.itemOf(rec, expires); ok && it.isFailure() && !s.isFencedOff(&it, at) {
		return it.decoded.err
	}
	return nil
}

// fresh returns the item of a key if it has not expired. It counts nothing.
func (s *store) fresh(key string) (item, bool) {
	it, stale, ok := s.look(key)
	return it, ok && !stale
}

// reconsider judges an item under a newer ring than the one it was stored under. If this process
// is no longer in the key's preference list, the item becomes a copy. Usually one call for each
// ring is enough. But while a recent table still has the process in the list, the item keeps its
// full TTL, also for a handoff to the new owner. Meanwhile every hit calls reconsider. The same holds
// while a stand-in has not sent the item to the key's owners yet.
func (s *store) reconsider(key string, it item, r *ring, at int64) (item, bool) {
	if r.client {
		return it, true // for a peer, which says what must have been applied
	}
	until := r.preferredUntil(consistenthash.Hash(s.hash, key), s.preferred, at)
	if !r.left && !it.copied && (it.owed > 0 || until > at && until != clock.Never) {
		return it, true
	}
	var seen item
	ok := s.update(key, at, func(it *item) {
		switch {
		case r.left:
			it.ring = r.version
			it.asCopy(clock.After(r.leftAt, s.copyTTL))
		case it.copied || until == clock.Never:
			it.ring = r.version
		case until <= at:
			it.ring = r.version
			it.asCopy(clock.After(at, s.copyTTL))
		}
		seen = *it
	})
	return seen, ok && s.terms(seen).Expires > at
}

// update makes f change the item of a key in one step, if the LRU still has it, and reports
// whether it did. f may run twice and must not call the store.
func (s *store) update(key string, at int64, f func(it *item)) bool {
	return s.items.Update(key, at, func(rec record, t lru.Terms) (record, lru.Terms) {
		it := s.itemOf(rec, t.Expires)
		f(&it)
		return s.recordOf(it), s.terms(it)
	})
}

// adopt makes the copy of a key an entry of this process, for the TTL that its dead owner has named.
func (s *store) adopt(key string) {
	s.update(key, clock.Now(), func(it *item) {
		if it.copied {
			it.copied, it.expires, it.spare = false, it.expires+it.spare, 0
			it.ring = 0 // the next hit checks whether this process is to keep it
		}
	})
}

// owe notes that a stand-in has to send the item of a key to so many owners.
func (s *store) owe(key string, owners int) {
	s.update(key, clock.Now(), func(it *item) {
		if !it.copied {
			it.owed = uint8(owners)
		}
	})
}

// settle notes that an owner has this value of a key. Once all have it, the item becomes a copy. It is
// kept for a moment even if CopyTTL keeps no copies: a peer may have asked the owner just before.
func (s *store) settle(key, value string) {
	s.update(key, clock.Now(), func(it *item) {
		if it.owed == 0 || it.bytes != value {
			return // another value has replaced it
		}
		if it.owed--; it.owed == 0 {
			it.asCopy(clock.After(clock.Now(), cmp.Or(s.copyTTL, fallbackTTL)))
		}
	})
}

// join returns the key's flight of this kind, or one that has ended if the item is fresh by now. If
// isNew is true, the caller has to run the flight. own says that the process is in the key's
// preference list in the ring of this version.
//
// A nestedGetMany joins only flights of the nested kind. If there is another one, it gets a flight that
// no other caller finds, and whose value is not stored. A loader gets such a flight also to follow a load.
//
// Looking again under the mutex makes sure that one load is enough: a flight that ended after
// the caller's miss had stored its value before it freed the key.
func (s *store) join(kind flightKind, key string, version uint32, own bool, by joiner) (f *flight, isNew bool, err error) {
	sh, hash := s.locate(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if sh.closed {
		return nil, false, ErrClosed
	}
	_, held := s.items.Peek(key, clock.Past)
	if held { // a miss needs no room for an item on the stack
		if f := s.endedFlight(sh, key, kind); f != nil {
			return f, false, nil
		}
	}
	follows := by != anyJoiner && kind == loadFlight && !s.nests.Load()
	if !follows && (by == nestedGet || by == nestedGetMany && sh.flights[kind.nested()].find(hash, key) != nil) {
		kind, by = kind.nested(), anyJoiner
	}
	f = sh.flights[kind].find(hash, key)
	if f != nil && s.fence != nil && !s.fence.Open(clock.Now()) && f.pauses != s.fence.Pauses() {
		// It began before the process was paused: its result may be as old as the entries in
		// memory (TestGetAfterPauseJoinsNoOlderFlight).
		s.unlinkLocked(sh, f)
		f = nil
	}
	running := f != nil
	hidden := running && by == nestedGetMany && !follows
	if f == nil || hidden {
		f = s.newFlightLocked(sh, kind, hash, key)
		f.ring, f.replaces = version, held
		if hidden {
			sh.hideLocked(f)
		} else {
			sh.flights[kind].add(f)
		}
		isNew = true
	} else {
		f.shared = true
	}
	f.own = f.own || own
	f.ring = min(f.ring, version)
	if running && follows {
		f = s.followLocked(f)
	}
	return f, isNew, nil
}

// newFlightLocked returns a flight with a copy of the key. The caller's string may be part of a buffer that
// its web framework fills with the next request (TestCallerMayReuseItsKey).
func (s *store) newFlightLocked(sh *shard, kind flightKind, hash uint64, key string) *flight {
	var f *flight
	if kind == fetchFlight && s.spare != nil {
		f = s.spareFlight()
	} else {
		f = &flight{done: make(chan struct{}), shared: true}
	}
	f.key, f.hash, f.kind, f.shard, f.minVersion = strings.Clone(key), hash, kind, sh, s.versionLocked(sh, key)
	if s.fence != nil {
		f.pauses = s.fence.Pauses()
	}
	return f
}

// unlisted returns a new flight that no other caller joins, and whose item is not stored: as if an
// invalidation had superseded it. The caller has to run it.
func (s *store) unlisted(kind flightKind, key string) (*flight, error) {
	sh, hash := s.locate(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if sh.closed {
		return nil, ErrClosed
	}
	f := s.newFlightLocked(sh, kind, hash, key)
	sh.hideLocked(f)
	return f, nil
}

// hideLocked makes a flight that is in no table a superseded one.
func (sh *shard) hideLocked(f *flight) {
	if sh.unlisted == nil {
		sh.unlisted = make(map[*flight]struct{})
	}
	f.superseded, sh.unlisted[f] = true, struct{}{}
}

// begin gives a flight the function that ends its context. It returns false if the flight has
// ended already, for example because the cache was closed.
func (s *store) begin(f *flight, cancel func()) bool {
	sh := f.shard
	sh.mu.Lock()
	defer sh.mu.Unlock()
	f.cancel = cancel
	return !f.ended
}

// end gives a flight its outcome, and reports whether it had none. It stores the item, frees the
// key, and wakes the waiters, in this order: a Get that finds the key free must find the item
// too, or it would load again.
func (s *store) end(f *flight, out outcome) bool {
	f.shard.mu.Lock()
	return s.endLocked(f, &out)
}

// endLocked is end for a caller that holds the shard's mutex, and unlocks it.
func (s *store) endLocked(f *flight, out *outcome) bool {
	sh := f.shard
	if f.ended {
		sh.mu.Unlock()
		return false
	}
	f.ended = true
	if out.counter != nil {
		out.counter.Add(1)
		out.counter = nil // a fetch that waits for this load ends with the same outcome
	}
	out.item.ring, out.item.pauses = f.ring, f.pauses
	if f.kind.isLoad() && !f.own {
		out.item.asCopy(out.copyUntil)
	}
	if f.superseded {
		delete(sh.unlisted, f)
	} else {
		s.settleLocked(f, out)
		sh.flights[f.kind].remove(f)
	}
	f.outcome = *out
	shared, watchers, followers := f.shared, f.watchers, f.followers // no more are added once it has ended
	f.followers = nil
	sh.mu.Unlock()
	if !shared {
		f.done <- struct{}{} // it may be in use again at once
		return true
	}
	close(f.done)
	for _, w := range watchers {
		w.by.flightEnded(f, w.i)
	}
	for _, follower := range followers {
		s.end(follower, *out)
	}
	return true
}

// settleLocked changes memory as an outcome requires. The key can only have an item that the flight
// is to replace, or one that came meanwhile: see hasBetterLocked.
func (s *store) settleLocked(f *flight, out *outcome) {
	answered := out.err == nil || out.item.notFound
	stores := answered && !out.item.noStore
	switch {
	case out.settled:
	case out.errorSize > 0 && !s.has(f.key): // the loads of a stale value have pauses of their own
		at := clock.Now()
		s.keepLocked(f.key, failureOf(out.err, out.errorSize, clock.After(at, s.errorTTL), f.pauses), at)
	case !stores && s.staleFor == 0: // there can be no stale item
	case answered && out.item.copied && s.hasBetterLocked(f):
	case stores:
		s.keepLocked(f.key, out.item, clock.Now())
	case answered && out.item.copied && s.hasValueLocked(f.key, out.item):
	case answered:
		s.forget(f.key) // the stale item is outdated, and the new one is not stored
	default:
		s.postpone(f.key)
	}
}

// has reports whether a key has an item that may be served, fresh or stale.
func (s *store) has(key string) bool {
	_, _, ok := s.look(key)
	return ok
}

// hasBetterLocked reports whether memory has a fresh item that the copy with which a flight ends must
// not replace. That is an item that is no copy: for example, the owner's replica may arrive before its
// answer (TestCopyDoesNotReplacePushedEntry). After a fetch it is any item: this process has loaded it
// because it could not decode the owner's.
func (s *store) hasBetterLocked(f *flight) bool {
	it, stale, ok := s.look(f.key)
	return ok && !stale && (!it.copied || !f.kind.isLoad())
}

// hasValueLocked reports whether a key has an item with the same encoded value. If that is stale, the
// owner's is probably stale too, and this one may be needed if the owner dies
// (TestReplicaKeepsStaleValue).
func (s *store) hasValueLocked(key string, it item) bool {
	held, _, ok := s.look(key)
	return ok && !held.notFound && !it.notFound && held.bytes == it.bytes
}

// The pause between failed loads that are to replace a stale item.
const (
	retryFirst   = 100 * time.Millisecond
	retryLongest = 5 * time.Second
	retryUnit    = 10 * time.Millisecond // see retryTick
)

// postpone delays the next load that is to replace a stale item: by twice the last pause, less up
// to a fifth at random, so that loads that failed together are not repeated together.
func (s *store) postpone(key string) {
	at := clock.Now()
	s.update(key, at, func(it *item) {
		pause := min(retryFirst<<min(it.failures, 10), retryLongest)
		it.failures = min(it.failures, 100) + 1
		it.retry = s.retryTick(at + int64(pause-rand.N(pause/5)))
	})
}

// due reports whether a load may replace a stale item at a time.
func (s *store) due(it item, at int64) bool {
	left := int32(it.retry - s.retryTick(at))
	return it.failures == 0 || left <= 0 || left > int32(retryLongest/retryUnit)
}

// retryTick returns a time as items have it: in units of retryUnit since the cache was made,
// modulo 2^32, which is 497 days. So due takes a time for past if it is further ahead than the
// longest pause.
func (s *store) retryTick(at int64) uint32 {
	return uint32((at - s.born) / int64(retryUnit))
}

// abort ends a flight with an error, and then its context.
func (s *store) abort(f *flight, err error) {
	s.end(f, outcome{err: err})
	sh := f.shard
	sh.mu.Lock()
	cancel := f.cancel
	sh.mu.Unlock()
	if cancel != nil {
		cancel()
	}
}

// keepLocked puts an item into the LRU. The shard's mutex is held, or a concurrent invalidation
// would be undone.
func (s *store) keepLocked(key string, it item, at int64) {
	if s.isDropping(key) {
		s.items.Remove(key)
		return
	}
	s.items.Set(key, at, s.recordOf(it), s.terms(it))
}

// inflate charges the decoded form of an item that was stored without it. If there is no room
// for both, the item is dropped.
func (s *store) inflate(key string, it item) {
	ok := s.update(key, clock.Now(), func(kept *item) {
		kept.inflated = kept.inflated || kept.decoded == it.decoded
	})
	if !ok {
		s.forgetDecoded(key, it.decoded)
	}
}

// forgetDecoded drops the item of a key that has this decoded form, but no newer one.
func (s *store) forgetDecoded(key string, d *decoded) {
	sh := s.shard(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if rec, _, ok := s.items.PeekTerms(key, clock.Past); ok && rec.decoded == d {
		s.forget(key)
	}
}

// forget drops the item of a key. Its flights continue: their results are at least as new.
func (s *store) forget(key string) { s.items.Remove(key) }

// close drops everything and ends the flights with ErrClosed.
func (s *store) close() {
	var flights []*flight
	for i := range s.shards {
		sh := &s.shards[i]
		sh.mu.Lock()
		sh.closed = true
		for kind := range sh.flights {
			for f := range sh.flights[kind].all {
				sh.flights[kind].remove(f)
				sh.hideLocked(f)
			}
		}
		for f := range sh.unlisted {
			f.shared = true
			flights = append(flights, f)
		}
		sh.mu.Unlock()
	}
	// All end before any context does: a loader that returns gives its place to a queued load
	// (TestCloseDropsQueuedLoads).
	for _, f := range flights {
		s.end(f, outcome{err: ErrClosed})
	}
	for _, f := range flights {
		s.abort(f, ErrClosed)
	}
	s.items.Clear()
}
