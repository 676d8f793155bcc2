package engine

import (
	"context"
	"math/rand/v2"
	"slices"
	"strconv"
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
	present  int              // also those whose function runs or has run
	came     int              // all so far
	turns    int              // that they have been given
	ready    []*waitingCaller // those whose function may still run, in no order
	forPeers []*attempt       // that owners have asked for, and may name again
}

// A waitingCaller is one call of GetOrLoad that has had a miss.
type waitingCaller struct {
	key      string
	hasGone  <-chan struct{}       // of its context
	deadline int64                 // by package clock; clock.Never if it has none
	turn     chan *admission.Batch // gets the permits for its function, once at most

	number int // in the order of arrival
	index  int // in keyCallers.ready, or notReady
}

const notReady = -1

// An attempt is one run of the function of a caller in this process. It is a private load, so it waits for permits like any load, and
// its result goes to the lease that has asked for it. The caller is chosen when the permits are there.
type attempt struct {
	*store.Call
	all  *loadsAtCall
	id   uint64         // see wire.Get.load_attempt; 0 for a lease of this process
	only *waitingCaller // nil if any caller of the key will do
	name string         // see Key
}

// enter notes a caller. It must call leave, and until then take its turn if that comes.
func (a *loadsAtCall) enter(ctx context.Context, key string) *waitingCaller {
	me := &waitingCaller{key: key, hasGone: ctx.Done(), deadline: clock.Never, turn: make(chan *admission.Batch, 1)}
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
	if k.present--; k.present == 0 {
		delete(a.callers, me.key)
	}
	a.mu.Unlock()
	select {
	case b := <-me.turn:
		a.giveTurn(b)
	default:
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

// newAttemptLocked returns an attempt for a key, which the caller has to submit. The only error is store.ErrClosed.
func (a *loadsAtCall) newAttemptLocked(key string, outerLoads []uint64, only *waitingCaller) (*attempt, error) {
	how := store.How{Source: store.Load, Private: true, Own: true, OuterLoads: outerLoads}
	if caller := a.chooseLocked(key, only); caller != nil && caller.deadline != clock.Never {
		how.Patience = max(time.Duration(caller.deadline-clock.Now()), time.Millisecond)
	}
	call, _, err := a.loader.store.Join(key, how)
	if err != nil {
		return nil, err
	}
	at := &attempt{Call: call, all: a, only: only, name: call.Key()}
	if only != nil {
		at.name += "#" + strconv.FormatUint(rand.Uint64(), 36)
	}
	return at, nil
}

// submit lets a new attempt wait for its permits.
func (at *attempt) submit() {
	b := admission.NewBatch(context.Background(), 1, false)
	b.Add(at)
	at.all.loader.admission.Submit(b)
}

// deepen notes that a longer chain of loads may wait for the attempt.
func (at *attempt) deepen(outerLoads []uint64) {
	if len(outerLoads) > at.Depth() {
		at.NestIn(outerLoads)
		at.all.loader.admission.Deepen([]string{at.name})
	}
}

// Key implements [admission.Load]. The admission lets only two loads of a key run at once. So an attempt for one caller alone has a key
// of its own there: otherwise hundreds of such callers would learn two by two that the origin is down.
func (at *attempt) Key() string { return at.name }

// Callers implements [admission.Load].
func (at *attempt) Callers() (n int, isAwaited bool) {
	a, key := at.all, at.Call.Key()
	a.mu.Lock()
	defer a.mu.Unlock()
	if k := a.callers[key]; k != nil && at.only == nil {
		n = k.came
	}
	return max(n, 1), a.canLoadLocked(key, at.only)
}

// giveTurn passes the permits of an attempt to a caller, or ends the attempt if all callers have gone. It is admission.Config.Run.
func (a *loadsAtCall) giveTurn(b *admission.Batch) {
	at := b.Load(0).(*attempt)
	a.mu.Lock()
	caller := a.chooseLocked(at.Call.Key(), at.only)
	if caller != nil {
		k := a.callers[caller.key]
		k.turns++
		k.withdraw(caller)
		caller.turn <- b // there is room, and leave looks for it after it has had the mutex
	}
	a.mu.Unlock()
	if caller == nil {
		at.End(&store.Result{Entry: store.NewMiss(store.NotLoaded)})
		a.loader.admission.Done(b)
	}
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
func (c *waitingCaller) isReady() bool {
	select {
	case <-c.hasGone:
		return false
	default:
		return c.index != notReady
	}
}
