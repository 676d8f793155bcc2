package engine

import (
	"strings"
	"sync"
	"sync/atomic"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
)

// flights are the in-flight calls of one cache: at most one runs for each key, and any number of callers wait for it.
// No caller owns a flight: each waits on its own context and leaves when that ends. The flight
// goes on, because the value will be wanted again.
//
// golang.org/x/sync/singleflight does not fit. Callers of Do cannot leave. DoChan needs a
// goroutine for each key, even if one request fetches many. And after a Forget, the old call may
// still store its value. Here an invalidation supersedes a flight under the same lock under which
// the flight's value is stored.
type flights struct {
	shards     *shards
	entries    *Entries
	tombstones *tombstones
	spare      *sync.Pool  // of fetches that can be used again; nil in a cache with replicas, whose hedger keeps them
	nests      atomic.Bool // the cache's batch loader has waited for other keys: see flightKind
}

// A joiner is the kind of caller that joins a flight.
type joiner uint8

const (
	anyJoiner     joiner = iota
	nestedGet            // the Get of a loader, in the cache of a batch loader
	nestedGetMany        // its GetMany: the new flights become one call
)

// join returns the key's flight of this kind, or one that has ended if the item is fresh by now. If
// isNew is true, the caller has to run the flight. own says that the process is in the key's
// preference list in the ring of this version.
//
// A nestedGetMany joins only flights of the nested kind. If there is another one, it gets a flight that
// no other caller finds, and whose value is not stored. A loader gets such a flight also to follow a load.
//
// Looking again under the mutex makes sure that one load is enough: a flight that ended after
// the caller's miss had stored its value before it freed the key.
func (fs *flights) join(kind flightKind, key string, version uint32, own bool, by joiner) (f *flight, isNew bool, err error) {
	sh, hash := fs.shards.locate(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if fs.shards.closed.Load() {
		return nil, false, ErrClosed
	}
	_, held := fs.entries.lru.Peek(key, clock.Past)
	if held { // a miss needs no room for an item on the stack
		if f := fs.fromMemory(sh, key, kind); f != nil {
			return f, false, nil
		}
	}
	follows := by != anyJoiner && kind == loadFlight && !fs.nests.Load()
	if !follows && (by == nestedGet || by == nestedGetMany && sh.flights.tables[kind.nested()].find(hash, key) != nil) {
		kind, by = kind.nested(), anyJoiner
	}
	f = fs.runningLocked(sh, kind, hash, key)
	switch {
	case f == nil:
		f, isNew = fs.newLocked(sh, kind, hash, key), true
		f.ring, f.replaces = version, held
		sh.flights.add(f)
	case by == nestedGetMany && !follows, !kind.isLoad() && f.lag.isOver(): // the first fetch stays, to store its copy
		f, isNew = fs.newLocked(sh, kind, hash, key), true
		f.ring = version
		sh.flights.addSuperseded(f)
	default:
		f.shared = true
	}
	f.own = f.own || own
	f.ring = min(f.ring, version)
	if follows && !isNew {
		f = fs.followLocked(f)
	}
	return f, isNew, nil
}

// fromMemory returns a flight that has ended with the key's item, or nil if memory has no fresh one. A
// load also ends with an error that memory has. A fetch does not: the owner may be back.
func (fs *flights) fromMemory(sh *shard, key string, kind flightKind) *flight {
	var out outcome
	var ok bool
	if out.item, ok = fs.entries.fresh(key); !ok {
		if out = (outcome{err: fs.entries.failure(key)}); out.err == nil || !kind.isLoad() {
			return nil
		}
	}
	f := &flight{key: strings.Clone(key), shard: sh, done: make(chan struct{}), shared: true, ended: true, outcome: out}
	close(f.done)
	return f
}

// runningLocked returns the flight of a key that a caller may join, or nil.
func (fs *flights) runningLocked(sh *shard, kind flightKind, hash uint64, key string) *flight {
	f, fence := sh.flights.tables[kind].find(hash, key), fs.entries.fence
	if f != nil && fence != nil && (!fence.Open(clock.Now()) && !fence.IsAfterLastPause(f.epoch) || fence.Doubts(f.epoch)) {
		// It began before the process was paused, or too long ago for one that is cut off: its result may be as old as the entries in
		// memory (TestGetAfterPauseJoinsNoOlderFlight).
		sh.flights.supersede(f)
		return nil
	}
	if f != nil && kind.isLoad() && f.lag.isOver() {
		sh.flights.supersede(f)
		return nil
	}
	return f
}

// followLocked returns a new flight that ends with a load, and stores nothing.
func (fs *flights) followLocked(load *flight) *flight {
	f := fs.newLocked(load.shard, loadFlight, load.hash, load.key)
	load.shard.flights.addSuperseded(f)
	f.own = true           // the load decides whether the item is a copy
	f.within = []uint64{0} // some loader waits for it
	load.followers = append(load.followers, f)
	return f
}

// alone returns a new flight that no other caller joins, and whose item is not stored: as if an
// invalidation had superseded it. The caller has to run it.
func (fs *flights) alone(kind flightKind, key string) (*flight, error) {
	sh, hash := fs.shards.locate(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if fs.shards.closed.Load() {
		return nil, ErrClosed
	}
	f := fs.newLocked(sh, kind, hash, key)
	sh.flights.addSuperseded(f)
	return f, nil
}

// early notes a request for an entry that is about to expire. It returns a new load, which the caller has to run,
// if the entry is to be reloaded now.
func (fs *flights) early(key string, at int64) *flight {
	sh, hash := fs.shards.locate(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if !fs.entries.wantEarly(key, at) || fs.shards.closed.Load() || sh.flights.tables[loadFlight].find(hash, key) != nil {
		return nil
	}
	f := fs.newLocked(sh, loadFlight, hash, key)
	f.own, f.early, f.replaces = true, true, true
	sh.flights.add(f)
	return f
}

// newLocked returns a flight with a copy of the key. The caller's string may be part of a buffer that
// its web framework fills with the next request (TestCallerMayReuseItsKey).
//
// Fetches are used again. A Get from a peer then allocates nothing but key and value, and uses memory that is in the
// processor's cache: that saves a fifth of its time.
func (fs *flights) newLocked(sh *shard, kind flightKind, hash uint64, key string) *flight {
	var f *flight
	if kind != fetchFlight || fs.spare == nil {
		f = &flight{done: make(chan struct{}), shared: true}
	} else if f, _ = fs.spare.Get().(*flight); f == nil {
		f = &flight{done: make(chan struct{}, 1)}
	}
	f.key, f.hash, f.kind, f.shard, f.minVersion = strings.Clone(key), hash, kind, sh, fs.tombstones.versionLocked(sh, key)
	if fence := fs.entries.fence; fence != nil {
		f.epoch = fence.Epoch()
	}
	if !kind.isLoad() {
		fs.entries.changes.limitFetch(f)
	}
	return f
}

// release takes back a flight that has ended, from the caller that started it.
func (fs *flights) release(f *flight) {
	if f.shared { // this cannot change any more
		return
	}
	if f.request != nil {
		*f.request = request{}
	}
	*f = flight{done: f.done, request: f.request}
	fs.spare.Put(f)
}

// end gives a flight its outcome, and reports whether it had none. It stores the item, frees the
// key, and wakes the waiters, in this order: a Get that finds the key free must find the item
// too, or it would load again.
func (fs *flights) end(f *flight, out outcome) bool {
	f.shard.mu.Lock()
	return fs.endLocked(f, &out)
}

// endPeeked ends a flight with a value of this version from another process's memory, and reports
// whether it did: the value must not be older than an invalidation that is applied here.
// Invalidations that only the other process has applied to the key are applied here too. All this is
// one step, or the flight could end with an older value in between.
func (fs *flights) endPeeked(f *flight, version invalidation.VersionVector, out outcome) bool {
	sh := f.shard
	sh.mu.Lock()
	known := fs.tombstones.versionLocked(sh, f.key).Merge(f.minVersion) // whose tombstone may have been pruned since
	if f.ended || f.superseded || !version.Covers(known) {
		sh.mu.Unlock()
		return false
	}
	if !known.Covers(version) { // an invalidation, but not of this flight
		fs.entries.changes.addKey(f.key)
		sh.flights.remove(f)
		sh.flights.supersedeKey(f.hash, f.key)
		sh.flights.add(f)
		fs.entries.forget(f.key)
		fs.tombstones.addLocked(sh, f.key, version)
	}
	return fs.endLocked(f, &out)
}

// endLocked is end for a caller that holds the shard's mutex, and unlocks it.
func (fs *flights) endLocked(f *flight, out *outcome) bool {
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
	out.item.ring, out.item.epoch = f.ring, f.epoch
	if f.kind.isLoad() && f.lag != nil {
		out.item.endAt(f.lag.until)
	}
	if f.kind.isLoad() && !f.own {
		out.item.asCopy(out.copyUntil)
	}
	if !f.superseded && !out.settled {
		fs.settleLocked(f, out)
	}
	sh.flights.remove(f)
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
	if len(followers) > 0 {
		fs.endAll(followers, out)
	}
	return true
}

// endAll ends flights with copies of one outcome.
func (fs *flights) endAll(all []*flight, out *outcome) {
	for _, f := range all {
		fs.end(f, *out)
	}
}

// settleLocked changes memory as an outcome requires. The key can only have an item that the flight
// is to replace, or one that came meanwhile.
func (fs *flights) settleLocked(f *flight, out *outcome) {
	m := fs.entries
	answered := out.err == nil || out.item.notFound
	stores := answered && !out.item.noStore
	switch {
	case out.errorSize > 0 && !m.has(f.key): // the loads of a stale value have pauses of their own
		fs.keepFailureLocked(f, out)
	case !stores && m.staleFor == 0 && !m.isCutOff(): // there can be no stale or doubted item
	case !answered:
		m.postpone(f.key)
	case out.item.copied && fs.hasBetterLocked(f, &out.item):
	case stores:
		m.keepLocked(f.key, &out.item, clock.Now())
	default:
		m.forget(f.key) // the stale item is outdated, and the new one is not stored
	}
}

// keepFailureLocked stores the error of an outcome for ErrorTTL.
func (fs *flights) keepFailureLocked(f *flight, out *outcome) {
	m := fs.entries
	at := clock.Now()
	failure := failureOf(out.err, out.errorSize, clock.After(at, m.cfg.ErrorTTL), f.epoch)
	if f.lag != nil {
		failure.endAt(f.lag.until)
	}
	m.keepLocked(f.key, &failure, at)
}

// hasBetterLocked reports whether memory has an item that the copy with which a flight ends must not replace:
//
//   - A fresh item that is no copy. For example, the owner's replica may arrive before its answer
//     (TestCopyDoesNotReplacePushedEntry).
//   - After a fetch, any fresh item. This process has loaded it because it could not decode the owner's.
//   - The same value, if the copy is not stored. If that is stale, the owner's is probably stale too, and this one
//     may be needed if the owner dies (TestReplicaKeepsStaleValue).
func (fs *flights) hasBetterLocked(f *flight, copied *item) bool {
	rec, dropAt, ok := fs.entries.lru.PeekTerms(f.key, clock.Past) // most fetches find nothing, and read no clock
	if !ok {
		return false
	}
	at := clock.Now()
	held, stale, ok := fs.entries.judge(f.key, rec, dropAt, at)
	isSame := copied.noStore && !held.notFound && !copied.notFound && held.bytes == copied.bytes
	return ok && dropAt > at && (!stale && (!held.copied || !f.kind.isLoad()) || isSame)
}

// close ends all flights with ErrClosed, and then their contexts. The shards are closed already.
func (fs *flights) close() {
	var all []*flight
	fs.shards.each(func(sh *shard) {
		for _, f := range sh.flights.all() {
			f.shared = true
			all = append(all, f)
		}
	})
	// All end before any context does: a loader that returns gives its place to a queued load
	// (TestCloseDropsQueuedLoads).
	fs.endAll(all, &outcome{err: ErrClosed, settled: true})
	for _, f := range all {
		f.shard.mu.Lock()
		cancel := f.cancel
		f.shard.mu.Unlock()
		if cancel != nil {
			cancel()
		}
	}
}
