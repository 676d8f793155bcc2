package engine

import (
	"context"
	"sync/atomic"

	"github.com/peercache/peercache/internal/invalidation"
)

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

// A flight is one in-flight call for one key.
type flight struct {
	key      string
	hash     uint64        // of the key: see shards.locate
	shard    *shard        // with the tables that it is in
	done     chan struct{} // closed at the end; if it is not shared, it has room for one, which is sent
	kind     flightKind
	early    bool               // a load that replaces an item before it expires
	verifies bool               // a load of the verifier
	doubtful bool               // a load that began just after the end of a lag: see ingredients
	replaces bool               // memory had a record of the key when it began
	epoch    invalidation.Epoch // in which it began

	// Guarded by the shard's mutex.
	ring       uint32  // the oldest ring by which a caller joined: under a newer one the item is judged again
	next       *flight // in the same bucket of its table
	shared     bool    // others than its first caller and its request may have it: it is not used again
	superseded bool    // an invalidation came after its start: its value is for its waiters, and not stored
	ended      bool    // it has its outcome
	own        bool    // a load by a node in the key's preference list, which keeps the value for its full TTL

	request    *request                   // to the first owner, if it asks for no other key; nil until it is made
	minVersion invalidation.VersionVector // of the key when it began: a peer must have applied it to answer
	within     []uint64                   // the loads that wait for it, as wire.Get has them; of the caller that runs it
	trace      atomic.Pointer[[]byte]     // the span of the Get that started it; nil if it is not recorded

	outcome outcome // set before done is closed, then constant

	// Guarded by the shard's mutex too. They come last because most fetches do not need them.
	lag       *lagging // nil unless the key was changed within OriginLag; of a load, nil until it begins
	cancel    func()   // ends the context of its work; nil until it has one
	watchers  []watch
	followers []*flight // other loads of the key: they end with this one, unless its call releases them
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

// lead makes another load of the same key end with this one, which has not begun.
func (f *flight) lead(follower *flight) {
	f.shard.mu.Lock()
	defer f.shard.mu.Unlock()
	f.followers = append(f.followers, follower) // if f has ended, Close has ended both
}

// begin gives a flight the function that ends its context. It returns false if the flight has
// ended already, for example because the cache was closed.
func (f *flight) begin(cancel func()) bool {
	f.shard.mu.Lock()
	defer f.shard.mu.Unlock()
	f.cancel = cancel
	return !f.ended
}

// share notes that a flight has another user, and must not be used again.
func (f *flight) share() {
	f.shard.mu.Lock()
	defer f.shard.mu.Unlock()
	if !f.shared { // otherwise it may have ended, and flights.release reads this without the mutex
		f.shared = true
	}
}

// takeFollowers returns the followers, which no longer end with this flight.
func (f *flight) takeFollowers() []*flight {
	f.shard.mu.Lock()
	defer f.shard.mu.Unlock()
	followers := f.followers
	f.followers = nil
	return followers
}
