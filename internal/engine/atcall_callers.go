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
	inLine atomic.Int64 // counts the callers that wait for a place

	// mu guards the fields below, and the fields of their elements. The admission calls attempt.Callers with its own mutex held, so
	// never call the admission while mu is held.
	mu      sync.Mutex
	callers map[string]*keyCallers
	leases  map[*store.Call]*lease
}

// init prepares a for a cache without a loader.
func (a *loadsAtCall) init(l *loader) {
	a.loader = l
	a.callers = make(map[string]*keyCallers)
	a.leases = make(map[*store.Call]*lease)
}

// keyCallers are the callers of GetOrLoad that wait for one key in this process.
type keyCallers struct {
	present int              // counts the callers between enter and leave, also while their functions run
	came    int              // counts all callers that the key has had
	turns   int              // counts the callers that have been given permits
	ready   []*waitingCaller // the callers whose functions may still get a turn, in no order

	queued     *attempt       // the attempt for any caller that waits for its permits, or nil
	forPeers   []namedAttempt // the attempts that owners have asked for, and may name again
	generation int            // is a part of the names of attempts: see abandon

	places chan struct{} // has an element for each place that is taken; nil until a caller needs one
}

// A waitingCaller is one call of GetOrLoad that has had a miss. Between enter and leave it goes through these states, never backwards:
//
//	state    encoded as                     the caller
//	sharing  index >= 0, place is nil       waits for one call after the other, or at last for a place
//	alone    index >= 0, place is set       waits for the permits of an attempt of its own
//	chosen   index is notReady, turn full   has been given permits, and has not seen them yet
//	running  index is notReady, turn empty  runs its function
//
// In the first two states a caller is ready, unless its context has ended: it may get the turn of a shared attempt. A caller can leave
// in any state: with the result of a call, at the end of its context, or refused. If it leaves while it is chosen, its permits go to
// another caller.
type waitingCaller struct {
	key       string
	among     *keyCallers
	outer     *loaderCall           // the loader or function that has called GetOrLoad, or nil
	hasGone   <-chan struct{}       // is closed when the caller's context ends
	deadline  int64                 // clock.Never if the caller has no deadline
	turn      chan *admission.Batch // gets the permits for the caller's function, once at most
	interrupt func()                // ends the caller's wait, when it has got permits
	number    int                   // how many callers of the key have come before
	place     chan struct{}         // keyCallers.places if the caller has a place. Only the caller's goroutine uses this field

	index int // the caller's index in keyCallers.ready, or notReady. The mutex of loadsAtCall guards it
}

const notReady = -1

// enter adds a caller to its key. The caller must call leave, and until then must take its turn if it gets one.
func (a *loadsAtCall) enter(ctx context.Context, key string, outer *loaderCall, interrupt func()) *waitingCaller {
	me := &waitingCaller{
		key: key, outer: outer, hasGone: ctx.Done(), deadline: clock.Never,
		turn: make(chan *admission.Batch, 1), interrupt: interrupt,
	}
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
	me.among = k
	me.number, me.index = k.came, len(k.ready)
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
	if me.place != nil {
		<-me.place
	}
	a.mu.Lock()
	k := me.among
	k.withdrawLocked(me)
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
	moved := k.ready[last]
	k.ready[c.index], moved.index = moved, c.index
	k.ready[last] = nil
	k.ready = k.ready[:last]
	c.index = notReady
}

// isReadyLocked reports whether the caller has had no turn, and still waits.
func (c *waitingCaller) isReadyLocked() bool { return c.index != notReady && c.stillWaits() }

// holdsPermits reports whether the caller is in the state chosen. Only the caller itself may ask.
func (c *waitingCaller) holdsPermits() bool { return len(c.turn) > 0 }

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
		return load.Patience() // the whole patience: with what is left, the nested loads nearest to failing would go first
	}
	if c.deadline == clock.Never {
		return 0
	}
	return max(time.Duration(c.deadline-clock.Now()), time.Millisecond)
}
