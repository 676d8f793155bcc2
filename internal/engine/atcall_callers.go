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
	isUsed atomic.Bool // there has been a caller or a lease. Until then, a miss takes no lock here

	mu      sync.Mutex // guards the fields below, and those of their elements. The admission may hold its own mutex when it locks this one
	callers map[string]*keyCallers
	leases  map[*store.Call]*lease
}

// keyCallers are the callers of GetOrLoad that wait for one key in this process.
type keyCallers struct {
	present int              // also those whose function runs or has run
	came    int              // all so far
	turns   int              // that they have been given
	ready   []*waitingCaller // those whose function may still run, in no order

	queued     *attempt       // that waits for its permits, or nil. Those for one caller alone do not count
	forPeers   []namedAttempt // that owners have asked for, and may name again
	generation int            // see attempt.Key
}

// A waitingCaller is one call of GetOrLoad that has had a miss.
type waitingCaller struct {
	key       string
	outer     *loaderCall           // that is the caller; nil if no loader or function is
	hasGone   <-chan struct{}       // of its context
	deadline  int64                 // by package clock; clock.Never if it has none
	turn      chan *admission.Batch // gets the permits for its function, once at most
	interrupt func()                // ends its wait for a call, after that

	number int // in the order of arrival
	index  int // in keyCallers.ready, or notReady
}

const notReady = -1

// enter notes a caller. It must call leave, and until then take its turn if that comes.
func (a *loadsAtCall) enter(ctx context.Context, key string, outer *loaderCall, interrupt func()) *waitingCaller {
	me := &waitingCaller{key: key, outer: outer, hasGone: ctx.Done(), deadline: clock.Never, turn: make(chan *admission.Batch, 1), interrupt: interrupt}
	if deadline, ok := ctx.Deadline(); ok {
		me.deadline = clock.After(clock.Now(), time.Until(deadline))
	}
	a.noteUse()
	a.mu.Lock()
	defer a.mu.Unlock()
	k := a.callers[key]
	if k == nil {
		k = new(keyCallers)
		a.callers[key] = k
	}
	me.number, me.index = k.came, len(k.ready)
	k.present, k.came, k.ready = k.present+1, k.came+1, append(k.ready, me)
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
	a.mu.Lock()
	k := a.callers[me.key]
	k.withdraw(me)
	k.present--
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
		return only.isReady()
	}
	k := a.callers[key]
	return k != nil && slices.ContainsFunc(k.ready, (*waitingCaller).isReady)
}

// chooseLocked returns the caller whose function should run next, or nil: the one with the latest deadline.
//
// The order of arrival would not do. If all callers have the same timeout, then after one stall of the origin the oldest caller always
// has too little time left, and a hot key is never loaded again (TestHotKeyIsLoadedAgainAfterStall). Callers without a deadline may be
// canceled after a fixed time too. Of those, the newest and the oldest go in turns: the newest has the most time if all are alike, and
// the oldest has shown that it can wait if they are not (TestPatientCallerLoadsAmongHurriedOnes).
func (a *loadsAtCall) chooseLocked(key string, only *waitingCaller) (best *waitingCaller) {
	k := a.callers[key]
	if k == nil {
		return nil
	}
	candidates, prefersNew := k.ready, k.turns%2 == 0
	if only != nil {
		candidates = []*waitingCaller{only}
	}
	for _, c := range candidates {
		isBetter := best == nil || c.deadline > best.deadline || c.deadline == best.deadline && (c.number > best.number) == prefersNew
		if isBetter && c.isReady() {
			best = c
		}
	}
	return best
}

// withdraw notes that the function of a caller must not get a turn any more.
func (k *keyCallers) withdraw(c *waitingCaller) {
	if c.index == notReady {
		return
	}
	last := len(k.ready) - 1
	k.ready[c.index], k.ready[last].index = k.ready[last], c.index
	k.ready[last], k.ready, c.index = nil, k.ready[:last], notReady
}

// isReady reports whether the caller has had no turn, and still waits.
func (c *waitingCaller) isReady() bool { return c.index != notReady && c.stillWaits() }

func (c *waitingCaller) stillWaits() bool {
	select {
	case <-c.hasGone:
		return false
	default:
		return true
	}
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
