package engine

import (
	"math/rand/v2"
	"slices"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/store"
)

// maxFailures is how many functions of one key may fail, one after the other, before each waiting caller runs its own (arbitrary). One or
// two failures may be those of callers with bad credentials. But if the origin is down, the last of 100 callers must not wait for 99 others.
const maxFailures = 3

// here stands for this process in a list of the URLs of peers.
const here = ""

// A lease ends one load of a cache without a loader. It asks the processes in which callers of GetOrLoad wait for the key, one at a time
// and in turns, until one of them has a result that the cache stores:
//
//	the attempt ends because                      the lease
//	the function has returned such a result       ends the load with it
//	the function has failed, or its result is     asks the next process. After maxFailures it ends the load as store.NotShared
//	for its own caller only
//	the function's caller has given up, no        asks the next process
//	caller is left there, or the process fails
//	of LoadTimeout, or the limit on loads         ends the load with that error, as with a loader
//
// If no process is left, the load ends as store.NotLoaded, which is a plain miss. So does a lease that has lasted for LoadTimeout: as long as
// new callers come and give up, a plain Get would otherwise wait forever.
//
// A lease has no goroutine, and takes no permit. The end of each attempt drives the next step.
type lease struct {
	all  *loadsAtCall
	load *store.Call

	// Guarded by the mutex of all.
	only     *waitingCaller // nil unless the load is for one caller alone
	offers   []string       // the processes that have callers and are not being asked, in the order of their turns
	failures int
	until    int64 // no attempt begins later; 0 before the first

	// The present attempt, guarded by the same mutex.
	id    uint64 // 0 between two attempts
	peer  string
	local *attempt // if peer is here
	depth int      // of the load, as the attempt was told it
}

// start runs a new load, and does not wait for it.
func (a *loadsAtCall) start(load *store.Call) {
	var isWanted bool
	if a.isUsed.Load() {
		a.mu.Lock()
		isWanted = a.leases[load] != nil || a.canLoadLocked(load.Key(), nil)
		a.mu.Unlock()
	}
	if !isWanted {
		load.End(&store.Result{Entry: store.NewMiss(store.NotLoaded)})
		return
	}
	a.leaseOf(load).next()
}

// offer notes that callers of GetOrLoad wait for a load in a peer.
func (a *loadsAtCall) offer(load *store.Call, peer string) {
	l := a.leaseOf(load)
	a.mu.Lock()
	defer a.mu.Unlock()
	l.offerLocked(peer)
}

// reserve makes a private load run the function of one caller, and of no other.
func (a *loadsAtCall) reserve(load *store.Call, only *waitingCaller) {
	l := a.leaseOf(load)
	a.mu.Lock()
	defer a.mu.Unlock()
	l.only = only
}

// leaseOf returns the lease of a load, which may not have been started yet, or may have ended.
func (a *loadsAtCall) leaseOf(load *store.Call) *lease {
	a.noteUse()
	a.mu.Lock()
	l, exists := a.leases[load]
	if !exists {
		l = &lease{all: a, load: load}
		a.leases[load] = l
	}
	a.mu.Unlock()
	if !exists {
		load.Watch(a, 0)
	}
	return l
}

// CallEnded implements [store.Watcher], and forgets the lease of a load.
func (a *loadsAtCall) CallEnded(load *store.Call, _ int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.leases, load)
}

// deepen passes the depth of a load on to its present attempt, if it has grown.
func (a *loadsAtCall) deepen(load *store.Call) {
	outerLoads := load.OuterLoads()
	a.mu.Lock()
	l := a.leases[load]
	if l == nil || l.id == 0 || l.depth >= len(outerLoads) {
		a.mu.Unlock()
		return
	}
	l.depth = len(outerLoads)
	id, peer, local := l.id, l.peer, l.local
	a.mu.Unlock()
	if peer == here {
		local.deepen(outerLoads)
		return
	}
	l.askBack(peer, id, outerLoads)
}

func (l *lease) offerLocked(process string) {
	if !slices.Contains(l.offers, process) {
		l.offers = append(l.offers, process)
	}
}

// next begins the next attempt, or ends the load if there can be none.
func (l *lease) next() {
	if _, isOpen := l.load.BeginLoad(nil); !isOpen {
		return
	}
	l.all.mu.Lock()
	outerLoads := l.load.OuterLoads() // with the mutex, so that deepen finds either no attempt or this depth
	end := l.beginAttemptLocked(outerLoads)
	id, peer, local := l.id, l.peer, l.local
	l.all.mu.Unlock()
	switch {
	case end != nil:
		l.load.End(end)
	case peer == here:
		local.Watch(l, 0)
		local.submit()
	case !l.askBack(peer, id, outerLoads):
		l.peerHasEnded(id, &store.Result{Entry: store.NewMiss(store.NotLoaded)}, false)
	}
}

// beginAttemptLocked sets the present attempt, or else returns the result with which the load has to end.
func (l *lease) beginAttemptLocked(outerLoads []uint64) (end *store.Result) {
	a, key, now := l.all, l.load.Key(), clock.Now()
	if a.canLoadLocked(key, l.only) {
		l.offerLocked(here)
	} else {
		l.offers = slices.DeleteFunc(l.offers, func(process string) bool { return process == here })
	}
	if l.until == 0 {
		l.until = clock.After(now, a.loader.cfg.LoadTimeout)
	}
	switch {
	case l.failures == maxFailures:
		return &store.Result{Entry: store.NewMiss(store.NotShared)}
	case len(l.offers) == 0 || now >= l.until:
		return &store.Result{Entry: store.NewMiss(store.NotLoaded)}
	}
	if l.peer, l.offers = l.offers[0], l.offers[1:]; l.peer == here {
		var err error
		if l.local, err = a.newAttemptLocked(key, outerLoads, l.only); err != nil {
			return &store.Result{Err: err}
		}
	}
	l.id, l.depth = rand.Uint64()|1, len(outerLoads)
	return nil
}

// CallEnded implements [store.Watcher] for an attempt in this process.
func (l *lease) CallEnded(attempt *store.Call, _ int) {
	r := attempt.Result()
	l.all.mu.Lock()
	l.closeAttemptLocked(&r)
	l.all.mu.Unlock()
	switch {
	case r.Entry.MissCause() != store.NoMiss:
		l.next()
	case l.load.EndWithAttempt(attempt) && r.Err == nil:
		l.replicate()
	}
}

// peerHasEnded takes the result of the attempt with an ID, which has run in a peer. An attempt has one result for each request that
// has named it, and the first one counts.
func (l *lease) peerHasEnded(id uint64, r *store.Result, hasMoreCallers bool) {
	l.all.mu.Lock()
	isFirst := l.id == id
	if isFirst {
		if l.closeAttemptLocked(r); hasMoreCallers {
			l.offerLocked(l.peer)
		}
	}
	l.all.mu.Unlock()
	switch {
	case !isFirst:
	case r.Entry.MissCause() != store.NoMiss:
		l.next()
	case l.load.End(r) && r.Err == nil:
		l.replicate()
	}
}

func (l *lease) closeAttemptLocked(r *store.Result) {
	if l.id = 0; r.Entry.MissCause() == store.NotShared {
		l.failures++
	}
}

// replicate tells the other holders of the key of the load's entry.
func (l *lease) replicate() { l.all.loader.replicate(l.load.Key(), l.load.ReplacesEntry()) }
