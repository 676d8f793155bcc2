package peercache

import (
	"context"
	"iter"
	"strings"
	"sync/atomic"

	"github.com/peercache/peercache/internal/invalidation"
)

// In-flight calls: at most one runs for each key, and any number of callers wait for it. No
// caller owns a flight: each waits on its own context and leaves when that ends. The flight
// goes on, because the value will be wanted again.
//
// golang.org/x/sync/singleflight does not fit. Callers of Do cannot leave. DoChan needs a
// goroutine for each key, even if one request fetches many. And after a Forget, the old call may
// still store its value. Here an invalidation supersedes a flight under the same lock under which
// the flight's value is stored.

// A flightKind is one of the two tables of flights. There are two because a fetch can end in a
// load of the same key: in this process, or at a peer that by its own ring would fetch it from
// this process. With one table, two nodes that take each other for the owner would wait for
// each other forever (TestDisagreeingRingsDoNotDeadlock).
//
// Caches of batch loaders have two more, for keys that loaders get. A loader does not wait for a call
// that it did not start and that may have several keys: another one of these may wait for the loader
// (TestBatchLoadersDoNotWaitForEachOther). So such a key may be loaded several times at once.
//
// Most batch loaders never get keys, and so wait for no other loader. Until one does, loaders follow its
// calls, and each key is loaded once. If a call then waits after all, its followers become loads of their
// own (TestBatchLoaderReleasesLoadersThatItNeeds).
type flightKind uint8

const (
	fetchFlight flightKind = iota // asks the key's owners
	loadFlight                    // runs the loader here
	nestedFetch                   // the same for the Get of a loader, in the cache of a batch loader
	nestedLoad
	flightKinds
)

func (k flightKind) isLoad() bool { return k == loadFlight || k == nestedLoad }

// nested returns the kind for the Get of a loader in the cache of a batch loader.
func (k flightKind) nested() flightKind { return k | nestedFetch }

// A joiner is the kind of caller that joins a flight.
type joiner uint8

const (
	anyJoiner     joiner = iota
	nestedGet            // the Get of a loader, in the cache of a batch loader
	nestedGetMany        // its GetMany: the new flights become one call
)

// A flight is one in-flight call for one key.
type flight struct {
	key      string
	hash     uint64        // of the key: see store.locate
	shard    *shard        // with the tables that it is in
	done     chan struct{} // closed at the end; if it is not shared, it has room for one, which is sent
	kind     flightKind
	early    bool   // a load that replaces an item before it expires
	replaces bool   // memory had a record of the key when it began
	pauses   uint16 // the number that the fence had found when the flight began

	// Guarded by the shard's mutex.
	ring       uint32  // the oldest ring by which a caller joined: under a newer one the item is judged again
	next       *flight // in the same bucket of its table
	shared     bool    // others than its first caller and its request may have it: it is not used again
	superseded bool    // an invalidation came after its start: its value is for its waiters, and not stored
	ended      bool    // it has its outcome
	own        bool    // a load by a node in the key's preference list, which keeps the value for its full TTL

	request    *peerFetch                 // to the first owner, if it asks for no other key; nil until it is made
	minVersion invalidation.VersionVector // of the key when it began: a peer must have applied it to answer
	within     []uint64                   // the loads that wait for it, as wire.Get has them; of the caller that runs it
	trace      atomic.Pointer[[]byte]     // the span of the Get that started it; nil if it is not recorded

	outcome outcome // set before done is closed, then constant

	// Guarded by the shard's mutex too. They come last because most fetches do not need them.
	cancel    func() // ends the call's context; nil until it has one
	watchers  []watch
	followers []*flight // other loads of the key: they end with this one, unless its call releases them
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

// An outcome is how a flight ended.
type outcome struct {
	item item
	peer string // that answered; "" for this process
	err  error

	// copyUntil is the expiry of a loaded item that is kept as a copy, because the flight's own is
	// false. That is known only at the end: a caller that joins late may set own.
	copyUntil int64

	// errorSize is what the error is charged, if later callers get it too for Options.ErrorTTL. Otherwise it is 0.
	errorSize uint32

	// counter, if there is one, counts the flight if it ends with this outcome. That happens before its
	// callers wake: they may read the statistics next.
	counter *atomic.Int64

	// settled says that the load that a fetch led to has already stored the item.
	settled bool
}

// failure returns the error, unless it only says that the key has no value.
func (o outcome) failure() error {
	if o.item.notFound {
		return nil
	}
	return o.err
}

// firstFailure returns the failure of one of the outcomes, nil if none has failed.
func firstFailure(outs iter.Seq[outcome]) error {
	for out := range outs {
		if err := out.failure(); err != nil {
			return err
		}
	}
	return nil
}

// A watcher is told when flights end, on the goroutine that ended them. It must not wait or run
// the user's code. So a caller that waits for many flights needs no goroutine for each.
type watcher interface {
	flightEnded(f *flight, i int) // i is the number that the watcher gave the flight
}

type watch struct {
	by watcher
	i  int
}

// endings is a watcher that is a channel, with room for all the flights that it watches.
type endings chan int

func (e endings) flightEnded(_ *flight, i int) { e <- i }

// watch tells w of the flight's end, at once if it has ended.
func (f *flight) watch(w watcher, i int) {
	f.shard.mu.Lock()
	ended := f.ended
	if !ended {
		f.watchers = append(f.watchers, watch{w, i})
	}
	f.shard.mu.Unlock()
	if ended {
		<-f.done // a moment: it is closed next
		w.flightEnded(f, i)
	}
}

// isDone reports whether a flight has its outcome. It may return false for a moment longer. For a flight
// that is not shared, it returns true only once.
func (f *flight) isDone() bool {
	select {
	case <-f.done:
		return true
	default:
		return false
	}
}

// wait waits until the flight or ctx ends, and reports whether the flight has its outcome.
func (f *flight) wait(ctx context.Context) bool {
	select {
	case <-f.done:
		return true
	case <-ctx.Done():
		return f.isDone()
	}
}

// endedFlight returns a flight that has ended with the key's item, or nil if memory has no fresh one. A
// load also ends with an error that memory has. A fetch does not: the owner may be back.
func (s *store) endedFlight(sh *shard, key string, kind flightKind) *flight {
	var out outcome
	var ok bool
	if out.item, ok = s.fresh(key); !ok {
		if out = (outcome{err: s.failure(key)}); out.err == nil || !kind.isLoad() {
			return nil
		}
	}
	f := &flight{key: strings.Clone(key), shard: sh, done: make(chan struct{}), shared: true, ended: true, outcome: out}
	close(f.done)
	return f
}

// spareFlight returns a flight that can be used again. A Get from a peer then allocates nothing but the
// value, and uses memory that is in the processor's cache: that saves a fifth of its time.
func (s *store) spareFlight() *flight {
	if f, ok := s.spare.Get().(*flight); ok {
		return f
	}
	return &flight{done: make(chan struct{}, 1)}
}

// release takes back a flight that has ended, from the caller that started it.
func (s *store) release(f *flight) {
	if f.shared { // this cannot change any more
		return
	}
	if f.request != nil {
		*f.request = peerFetch{}
	}
	*f = flight{done: f.done, request: f.request}
	s.spare.Put(f)
}

// share notes that a flight has another user, and must not be used again.
func (s *store) share(f *flight) {
	f.shard.mu.Lock()
	defer f.shard.mu.Unlock()
	if !f.shared { // otherwise it may have ended, and release reads this without the mutex
		f.shared = true
	}
}

// followLocked returns a new flight that ends with a load, and stores nothing.
func (s *store) followLocked(load *flight) *flight {
	f := s.newFlightLocked(load.shard, loadFlight, load.hash, load.key)
	load.shard.hideLocked(f)
	f.own = true           // the load decides whether the item is a copy
	f.within = []uint64{0} // some loader waits for it
	load.followers = append(load.followers, f)
	return f
}

// lead makes another load of the same key end with this one, which has not begun.
func (f *flight) lead(follower *flight) {
	f.shard.mu.Lock()
	defer f.shard.mu.Unlock()
	f.followers = append(f.followers, follower) // if f has ended, Close has ended both
}

// releaseFollowers starts a load for each follower of a call, because its batch loader is about to wait for keys.
func (c *call) releaseFollowers() {
	c.engine.store.nests.Store(true) // first, so that no more follow
	for _, f := range c.flights {
		f.shard.mu.Lock()
		followers := f.followers
		f.followers = nil
		f.shard.mu.Unlock()
		for _, follower := range followers {
			c.engine.admit(&call{ctx: c.ctx, flights: []*flight{follower}, foreign: true})
		}
	}
}

// reloadEarly notes a request for an item that is about to expire. The second one gets a new load,
// which the caller has to run; all others get nil. So a key that is rarely requested just expires, and a
// load that fails is not repeated before the item is stale.
func (s *store) reloadEarly(key string, at int64) *flight {
	sh, hash := s.locate(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	begins := false
	kept := s.update(key, at, func(it *item) {
		due := it.ahead > 0 && it.reloadAt() <= at // another item may have replaced it
		if begins = due && it.wanted; begins {
			it.ahead = 0
		}
		it.wanted = due
	})
	if !kept || !begins || sh.closed || sh.flights[loadFlight].find(hash, key) != nil {
		return nil
	}
	f := s.newFlightLocked(sh, loadFlight, hash, key)
	f.own, f.early, f.replaces = true, true, true
	sh.flights[loadFlight].add(f)
	return f
}
