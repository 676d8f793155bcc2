package engine

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/store"
)

// maxFailures is how many functions of one key may fail, one after the other, before the lease ends (arbitrary). One or two
// failures may be those of callers with bad credentials. But if the origin is down, the last of 100 callers must not wait for
// 99 others.
const maxFailures = 3

// here stands for this process in a list of the URLs of peers.
const here = ""

// A lease ends one load of a cache without a loader. It asks the processes in which callers of GetOrLoad wait for the key, one at a
// time and in turns, until one of them has a result that the cache stores:
//
//	the attempt ends because                      the lease
//	the function has returned a result to store   ends the load with it
//	the function has returned a shared error      ends the load with it, as store.SharedError
//	the function has failed, or its result is     asks the next process. After maxFailures it ends the load as store.NotShared
//	for its own caller only
//	the function's caller has given up, no        asks the next process
//	caller is left there, or the process fails
//	the limit on loads has refused it             asks the next process, and that one no more
//	the function has run for LoadTimeout          ends the load as store.Interrupted, with that error
//
// If no process is left, the load ends as store.NotLoaded, or with the error of a refusal. A lease also ends when it has lasted for
// LoadTimeout: as long as new callers come and give up, a plain Get would otherwise wait forever.
//
// store.NotShared tells the callers to run their own functions: see atcall_alone.go.
//
// A lease has no goroutine, and takes no permit. The end of each attempt drives the next step.
type lease struct {
	all  *loadsAtCall
	load *store.Call

	// The mutex of all guards the fields below. attempts and id encode the state:
	//
	//	state       attempts  id     it begins when                        the lease
	//	collecting  0         0      leaseOf makes the lease               collects offers until its load is started
	//	asking      above 0   not 0  chooseProcessLocked has chosen one    waits for the reply to the attempt with that ID
	//	choosing    above 0   0      attemptEnded has taken that reply     is about to ask the next process, or to end the load
	//
	// A lease is forgotten when its load ends, in whichever state. A reply with another ID than id is ignored.

	only     *waitingCaller // nil unless the load is for one caller alone
	offers   []string       // the processes that have callers and are not being asked, the oldest offer first
	attempts int            // counts the attempts that the lease has asked for
	began    int64          // when it asked for the first attempt
	failures int            // counts the functions whose results were not for other callers

	refusal       error // the error of the last attempt that the limit on loads has refused, or nil
	isRefusedHere bool  // the limit of this process has refused an attempt, so this process is not asked again

	// These fields describe the present attempt, while the lease is asking.
	id       uint64
	peer     string        // the process that is asked, which may be here
	local    *attempt      // the attempt itself, if peer is here
	depth    int           // the depth of the load that the attempt has been told
	patience time.Duration // the patience of the load that the attempt has been told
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
	id := l.id
	peer, local := l.peer, l.local
	a.mu.Unlock()
	if peer == here {
		local.deepen(outerLoads)
		return
	}
	l.askBack(&askedBack{peer: peer}, id, outerLoads)
}

// hurry passes the deadline of a caller who has joined a call on to the present attempt, which may be queued behind loads that have
// more time. It does nothing if the call is nil or has no lease.
func (a *loadsAtCall) hurry(load *store.Call) {
	if load == nil || !a.isUsed.Load() || !load.IsLoad() {
		return
	}
	a.mu.Lock()
	l, patience := a.leases[load], load.Patience()
	if l == nil || l.id == 0 || !isMoreHurried(patience, l.patience) {
		a.mu.Unlock()
		return
	}
	l.patience = patience
	id := l.id
	peer, local := l.peer, l.local
	a.mu.Unlock()
	if peer == here {
		local.hurry(patience)
		return
	}
	l.askBack(&askedBack{peer: peer, onlyHurries: true}, id, load.OuterLoads())
}

// patienceOfJoined returns the patience of a load if it has had several callers, and otherwise 0. An attempt knows the patience
// of its own caller anyway.
func patienceOfJoined(load *store.Call) time.Duration {
	if !load.WasJoined() {
		return 0
	}
	return load.Patience()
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
	end := l.chooseProcessLocked(len(outerLoads))
	id, peer := l.id, l.peer
	var local *attempt
	var isNew bool
	if end == nil && peer == here {
		var err error
		if local, isNew, err = l.all.attemptLocked(l.load.Key(), l.only); err != nil {
			l.id = 0
			end = &store.Result{Err: err}
		}
		l.local = local
	}
	l.all.mu.Unlock()
	switch {
	case end != nil:
		l.load.End(end)
	case peer == here:
		local.ask(isNew, outerLoads, patienceOfJoined(l.load), func(o outcome) { l.attemptEnded(id, o.reply()) })
	case !l.askBack(&askedBack{peer: peer}, id, outerLoads):
		l.attemptEnded(id, noReply())
	}
}

// chooseProcessLocked sets the process of the next attempt, or else returns the result with which the load has to end.
func (l *lease) chooseProcessLocked(depth int) (end *store.Result) {
	if l.attempts == 0 {
		l.began = clock.Now()
	}
	if l.all.canLoadLocked(l.load.Key(), l.only) && !l.isRefusedHere {
		l.offerLocked(here)
	} else {
		l.offers = slices.DeleteFunc(l.offers, func(process string) bool { return process == here })
	}
	took := time.Duration(clock.Now() - l.began)
	isLate := took >= l.all.loader.cfg.LoadTimeout
	switch {
	case l.failures > 0 && isLate, l.hasFailedEnoughLocked(took):
		return &store.Result{Entry: store.NewMiss(store.NotShared)}
	case l.refusal != nil && (len(l.offers) == 0 || isLate && l.attempts > 1): // the first wait in a queue may take all of LoadTimeout
		return &store.Result{Entry: store.NewInterrupted(l.refusal)}
	case l.refusal == nil && (len(l.offers) == 0 || isLate):
		return &store.Result{Entry: store.NewMiss(store.NotLoaded)}
	}
	next := 0
	if l.attempts%2 == 1 { // the oldest and the newest offer go in turns, for the reasons at mostPatientLocked
		next = len(l.offers) - 1
	}
	l.peer = l.offers[next]
	l.offers = slices.Delete(l.offers, next, next+1)
	l.attempts++
	l.id = rand.Uint64() | 1
	l.depth, l.patience = depth, l.load.Patience()
	return nil
}

// hasFailedEnoughLocked reports whether the lease is to end as store.NotShared. took is the time since its first attempt.
func (l *lease) hasFailedEnoughLocked(took time.Duration) bool {
	patience := l.load.Patience()
	leavesNoTime := patience > 0 && 2*took > patience // one more failure would leave the callers no time for their own functions
	return l.failures >= maxFailures || l.failures == maxFailures-1 && leavesNoTime
}

// A reply says how an attempt has ended, in this process or in a peer.
type reply struct {
	store.Result
	isRefused      bool // Err is from the limit on loads
	hasMoreCallers bool // further callers wait in the peer that has replied
}

// noReply is the reply if no function has run to its end.
func noReply() *reply { return &reply{Result: store.Result{Entry: store.NewMiss(store.NotLoaded)}} }

func (o outcome) reply() *reply {
	if o.ended == nil {
		return noReply()
	}
	return &reply{Result: o.ended.ResultForOtherCall(), isRefused: o.isRefused}
}

// attemptEnded takes the reply to the attempt with an ID. A peer replies to each request that has named the attempt, and the first
// reply counts.
func (l *lease) attemptEnded(id uint64, r *reply) {
	cause := r.Entry.MissCause()
	l.all.mu.Lock()
	if l.id != id {
		l.all.mu.Unlock()
		return
	}
	l.id = 0
	if cause == store.NotShared {
		l.failures++
	}
	if r.isRefused {
		l.refusal = r.Err
		l.isRefusedHere = l.isRefusedHere || l.peer == here
	} else if r.hasMoreCallers {
		l.offerLocked(l.peer)
	}
	l.all.mu.Unlock()
	switch {
	case r.Err == store.ErrClosed: //nolint:errorlint // the error itself: Close ends the load too
	case cause == store.SharedError:
		l.load.End(&r.Result)
	case r.isRefused || cause != store.NoMiss:
		l.next()
	case r.Err != nil:
		l.load.End(&store.Result{Entry: store.NewInterrupted(r.Err)})
	case l.load.End(&r.Result):
		l.all.loader.replicate(l.load.Key(), l.load.ReplacesEntry())
	}
}
