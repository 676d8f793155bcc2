package engine

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/internal/admission"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/store"
)

// loadsAtCall has all that one cache knows of loads at the call: the callers of GetOrLoad that wait in this process, and the leases
// of the keys that it loads as an owner. atcall.go tells how they work together.
type loadsAtCall struct {
	loader *loader
	isUsed atomic.Bool  // there has been a caller or a lease. Until then, a miss takes no lock here
	inLine atomic.Int64 // callers that wait for the front of a line

	mu       sync.Mutex // guards the fields below, and those of their elements. The admission may hold its own mutex when it locks this one
	callers  map[string]*keyCallers
	leases   map[*store.Call]*lease
	legacies map[string]*legacy // by key

	keys        int   // counts the elements that callers has had
	newestKeyAt int64 // when the last of them was added, by package clock
}

// init prepares a for a cache without a loader.
func (a *loadsAtCall) init(l *loader) {
	a.loader = l
	a.callers = make(map[string]*keyCallers)
	a.leases = make(map[*store.Call]*lease)
	a.legacies = make(map[string]*legacy)
}

// keyCallers are the callers of GetOrLoad that wait for one key in this process.
type keyCallers struct {
	number  int              // in the order in which keys have got their first caller
	present int              // also those whose function runs or has run
	came    int              // all so far
	turns   int              // that they have been given
	ready   []*waitingCaller // those whose function may still run, in no order

	queued     *attempt       // that waits for its permits, or nil. Those for one caller alone do not count
	forPeers   []namedAttempt // that owners have asked for, and may name again
	generation int            // see attempt.Key

	failing *failingKey // nil unless the key is failing
	line    line
}

// A waitingCaller is one call of GetOrLoad that has had a miss.
type waitingCaller struct {
	key       string
	among     *keyCallers
	outer     *loaderCall           // that is the caller; nil if no loader or function is
	hasGone   <-chan struct{}       // of its context
	cameAt    int64                 // by package clock
	deadline  int64                 // the same; clock.Never if it has none
	turn      chan *admission.Batch // gets the permits for its function, once at most
	interrupt func()                // ends its wait for a call: after that, or if it is refused
	timeout   *time.Timer           // sets isOverdue
	number    int                   // in the order of arrival

	// Guarded by the mutex of loadsAtCall. A caller is ready from enter on, while it waits for one call after the other. It becomes
	// notReady for good when it is given its turn, or when it leaves: with the result of a call, at the end of its context, or refused.
	index        int           // in keyCallers.ready, or notReady
	isReleased   bool          // it runs its function without waiting for a turn: it belongs to the first burst of a failing key, or its outer load has no room to wait
	holdsUpOuter bool          // it counts in the heldUp of its outer load's cache
	isOverdue    bool          // it has waited for LoadTimeout
	atFront      chan struct{} // nil until it gets in line; closed when it comes to the front
	hasPassed    bool          // it has come to the front
}

const notReady = -1

// enter notes a caller. It must call leave, and until then take its turn if that comes.
func (a *loadsAtCall) enter(ctx context.Context, key string, outer *loaderCall, interrupt func()) *waitingCaller {
	me := &waitingCaller{
		key: key, outer: outer, hasGone: ctx.Done(), cameAt: clock.Now(), deadline: clock.Never,
		turn: make(chan *admission.Batch, 1), interrupt: interrupt,
	}
	if deadline, ok := ctx.Deadline(); ok {
		me.deadline = clock.After(me.cameAt, time.Until(deadline))
	}
	a.noteUse()
	a.mu.Lock()
	defer a.mu.Unlock()
	k := a.callers[key]
	if k == nil {
		k = &keyCallers{number: a.keys}
		a.keys++
		a.newestKeyAt = me.cameAt
		a.callers[key] = k
	}
	me.among = k
	me.number, me.index = k.came, len(k.ready)
	me.timeout = time.AfterFunc(a.loader.cfg.LoadTimeout, func() { a.noteOverdue(me) })
	k.present++
	k.came++
	k.ready = append(k.ready, me)
	if k.queued != nil {
		k.queued.hurry(me.patience())
	}
	return me
}

func (a *loadsAtCall) noteUse() {
	if !a.isUsed.Load() {
		a.isUsed.Store(true)
	}
}

// leave undoes enter. A turn that has come too late goes to another caller.
func (a *loadsAtCall) leave(me *waitingCaller) {
	me.timeout.Stop()
	a.mu.Lock()
	k := me.among
	k.withdrawLocked(me)
	k.present--
	if me.holdsUpOuter {
		me.outer.loader.heldUp.Add(-1)
	}
	if me.hasPassed {
		k.line.passed--
	}
	a.advanceLocked(k)
	unserved := k.queued.dropAskersIfVainLocked()
	a.forgetIfIdleLocked(me.key)
	a.mu.Unlock()
	tellAll(unserved, outcome{})
	select {
	case b := <-me.turn:
		a.giveTurn(b)
	default:
	}
}

func (a *loadsAtCall) forgetIfIdleLocked(key string) {
	if k := a.callers[key]; k != nil && k.present == 0 && k.queued == nil {
		delete(a.callers, key)
	}
}

// canLoad reports whether a caller in this process could run its function for a key. It is false in a cache with a loader.
func (a *loadsAtCall) canLoad(key string) bool {
	if !a.isUsed.Load() {
		return false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.canLoadLocked(key, nil)
}

// canLoadLocked is canLoad for one caller, or for any if only is nil.
func (a *loadsAtCall) canLoadLocked(key string, only *waitingCaller) bool {
	if only != nil {
		return only.isReadyLocked()
	}
	k := a.callers[key]
	return k != nil && slices.ContainsFunc(k.ready, (*waitingCaller).isReadyLocked)
}

// chooseLocked returns the caller whose function should run next, or nil. If only is set, no other caller will do.
func (a *loadsAtCall) chooseLocked(key string, only *waitingCaller) *waitingCaller {
	k := a.callers[key]
	switch {
	case k == nil, only != nil && !only.isReadyLocked():
		return nil
	case only != nil:
		return only
	case k.failing != nil:
		if next := k.failing.nextLocked(k.ready); next != nil {
			return next
		}
	}
	return k.mostPatientLocked()
}

// mostPatientLocked returns the ready caller with the latest deadline, or nil.
//
// The order of arrival would not do. If all callers have the same timeout, then after one stall of the origin the oldest caller always
// has too little time left, and a hot key is never loaded again (TestHotKeyIsLoadedAgainAfterStall). Callers without a deadline may be
// canceled after a fixed time too. Of those, the newest and the oldest go in turns: the newest has the most time if all are alike, and
// the oldest has shown that it can wait if they are not (TestPatientCallerLoadsAmongHurriedOnes).
func (k *keyCallers) mostPatientLocked() (best *waitingCaller) {
	prefersNew := k.turns%2 == 0
	for _, c := range k.ready {
		isBetter := best == nil || c.deadline > best.deadline || c.deadline == best.deadline && (c.number > best.number) == prefersNew
		if isBetter && c.isReadyLocked() {
			best = c
		}
	}
	return best
}

// withdrawLocked notes that the function of a caller must not get a turn any more.
func (k *keyCallers) withdrawLocked(c *waitingCaller) {
	if c.index == notReady {
		return
	}
	last := len(k.ready) - 1
	k.ready[c.index], k.ready[last].index = k.ready[last], c.index
	k.ready[last], k.ready, c.index = nil, k.ready[:last], notReady
}

// isReadyLocked reports whether the caller has had no turn, and still waits.
func (c *waitingCaller) isReadyLocked() bool { return c.index != notReady && c.stillWaits() }

func (c *waitingCaller) stillWaits() bool {
	select {
	case <-c.hasGone:
		return false
	default:
		return true
	}
}

// hasHalfOfItsTime reports whether the caller has no deadline, or has waited for less than half of the time until that (arbitrary).
func (c *waitingCaller) hasHalfOfItsTime(now int64) bool {
	return c.deadline == clock.Never || c.deadline-now > now-c.cameAt
}

// patience returns how long the caller will wait at most, or 0 if it has no deadline: see patienceOf.
func (c *waitingCaller) patience() time.Duration {
	if load := c.outer.onlyLoad(); load != nil && load.Patience() > 0 {
		return load.Patience() // and not what is left of it, or the nested loads that are nearest to failing would go first
	}
	if c.deadline == clock.Never {
		return 0
	}
	return max(time.Duration(c.deadline-clock.Now()), time.Millisecond)
}
