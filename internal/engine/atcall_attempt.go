package engine

import (
	"context"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/peercache/peercache/internal/admission"
	"github.com/peercache/peercache/internal/store"
)

// A function may go on after its caller has given up. abandonedShare is the part of the limit on loads that such functions of one key
// may take (arbitrary).
const abandonedShare = 4 // a quarter

// An attempt is one run of the function of a caller in this process. It is a private load, so it waits for permits like any load.
// The caller is chosen when the permits are there. Its result goes to the leases that have asked for it: until the function begins,
// all leases of a key can share one attempt.
type attempt struct {
	*store.Call
	all   *loadsAtCall
	only  *waitingCaller // the caller whose function has to run, or nil if any caller of the key will do
	outer *loaderCall    // the outer load of the caller who was next when the attempt was made, or nil
	name  string         // the result of Key. The key in the cache is Call.Key

	// The mutex of all guards the fields below. Two flags encode the state:
	//
	//	state    hasTurn  hasResult  it begins when
	//	queued   false    false      attemptLocked makes the attempt
	//	running  true     false      giveTurn passes the permits to a caller. If that caller leaves before it has seen them, they
	//	                             go to another caller
	//	ended    true     true       the function returns, panics or runs for LoadTimeout; its caller gives up; or no caller is left
	//	refused  false    true       the admission refuses the attempt, or the cache is closed, while it is queued
	//
	// The function of an ended attempt may still be running. It keeps its permits until it returns.
	hasTurn, hasResult bool
	runner             *waitingCaller  // the caller that has got the permits, or nil
	askers             []func(outcome) // each is called once, without the mutex, and must neither wait nor run the user's code
}

// An outcome is what a lease learns of the attempt for which it has asked.
type outcome struct {
	ended     *store.Call // the attempt's call, or nil if all callers have gone while the attempt was queued
	isRefused bool        // the attempt has ended with an error before it got its permits
}

// attemptLocked returns the attempt whose function has yet to begin, for any caller of a key or for only one. That caller must be
// ready. If isNew is true, the attempt has to be submitted. The only error is store.ErrClosed.
func (a *loadsAtCall) attemptLocked(key string, only *waitingCaller) (_ *attempt, isNew bool, _ error) {
	k := a.callers[key]
	if only == nil && k.queued != nil {
		return k.queued, false, nil
	}
	how := store.How{Source: store.Load, Private: true, Own: true}
	var outer *loaderCall
	if caller := a.chooseLocked(key, only); caller != nil {
		how.Patience, outer = caller.patience(), caller.outer
	}
	call, _, err := a.loader.store.Join(key, how)
	if err != nil {
		return nil, false, err
	}
	at := &attempt{Call: call, all: a, only: only, outer: outer}
	if only == nil {
		at.name, k.queued = key+"#"+strconv.Itoa(k.generation), at
	} else {
		at.name = key + "#-" + strconv.FormatUint(rand.Uint64(), 36)
	}
	return at, true, nil
}

// ask makes the attempt call tell with its outcome. outerLoads are the loads that wait for the asker, and patience is how long the
// asker's callers can wait. If isNew is true, ask also submits the attempt to the admission.
func (at *attempt) ask(isNew bool, outerLoads []uint64, patience time.Duration, tell func(outcome)) {
	at.hurry(patience)
	at.all.mu.Lock()
	at.askers = append(at.askers, tell)
	told, o := at.dropAskersIfVainLocked(), outcome{}
	if at.hasResult {
		told, o = at.takeAskersLocked()
	}
	at.all.mu.Unlock()
	tellAll(told, o)
	if !isNew {
		at.deepen(outerLoads)
		return
	}
	at.NestIn(outerLoads)
	at.Watch(at, 0)
	b := admission.NewBatch(context.Background(), 1, false)
	b.Add(at)
	if at.outer != nil {
		b.NestIn(at.outer.batch)
	}
	at.all.loader.admission.Submit(b)
}

// deepen notes that a longer chain of loads may wait for the attempt.
func (at *attempt) deepen(outerLoads []uint64) {
	if len(outerLoads) > at.Depth() {
		at.NestIn(outerLoads)
		at.all.loader.admission.Deepen([]string{at.name})
	}
}

// hurry notes that a caller with a patience waits for the attempt, perhaps in another process. The admission finds that at its next
// review, because the attempt has a further caller.
func (at *attempt) hurry(patience time.Duration) {
	if isMoreHurried(patience, at.Patience()) {
		at.Hurry(patience)
	}
}

// nestIn keeps the attempt deeper than a loader on whose goroutine its function runs, until stop is called. The lease does not see
// to that: it may be another one than the loader has joined (TestNestedCallerMayRunFunctionForEarlierLoad).
func (at *attempt) nestIn(outer *loaderCall) (stop func()) {
	outerLoads, deepened := outer.outerLoads()
	at.deepen(outerLoads)
	stopped := make(chan struct{})
	go func() {
		for {
			select {
			case <-stopped:
				return
			case <-deepened:
				outerLoads, deepened = outer.outerLoads()
				at.deepen(outerLoads)
			}
		}
	}()
	return func() { close(stopped) }
}

// dropAskersIfVainLocked returns the askers of a queued attempt for which no caller is left. They should turn to other processes,
// and not wait in the queue of this one (TestCallerThatGivesUpInQueueHoldsNobody). The attempt keeps its place for later callers.
// at may be nil.
func (at *attempt) dropAskersIfVainLocked() (askers []func(outcome)) {
	if at != nil && !at.hasTurn && !at.hasResult && !at.all.canLoadLocked(at.Call.Key(), at.only) {
		askers, at.askers = at.askers, nil
	}
	return askers
}

// giveTurn passes the permits of an attempt to a caller, or ends the attempt if all callers have gone. It is admission.Config.Run.
func (a *loadsAtCall) giveTurn(b *admission.Batch) {
	at := b.Load(0).(*attempt)
	a.mu.Lock()
	at.hasTurn = true
	at.leaveQueueLocked()
	caller := a.chooseLocked(at.Call.Key(), at.only)
	if caller != nil {
		k := caller.among
		at.runner = caller
		k.turns++
		k.withdrawLocked(caller)
		caller.turn <- b // there is room, and leave looks for it after it has had the mutex
	}
	a.mu.Unlock()
	if caller == nil {
		at.End(&store.Result{Entry: store.NewMiss(store.NotLoaded)})
		a.loader.admission.Done(b)
		return
	}
	caller.interrupt()
}

// CallEnded implements [store.Watcher] for the attempt's own call.
func (at *attempt) CallEnded(*store.Call, int) {
	at.all.mu.Lock()
	at.hasResult = true
	at.leaveQueueLocked()
	askers, o := at.takeAskersLocked()
	at.all.mu.Unlock()
	tellAll(askers, o)
}

func (at *attempt) leaveQueueLocked() {
	key := at.Call.Key()
	if k := at.all.callers[key]; k != nil && k.queued == at {
		k.queued = nil
		at.all.forgetIfIdleLocked(key)
	}
}

// takeAskersLocked returns the askers of an attempt that has its result, and what they have to be told.
func (at *attempt) takeAskersLocked() (askers []func(outcome), _ outcome) {
	askers, at.askers = at.askers, nil
	return askers, outcome{ended: at.Call, isRefused: !at.hasTurn}
}

func tellAll(askers []func(outcome), o outcome) {
	for _, tell := range askers {
		tell(o)
	}
}

// Key implements [admission.Load]. The admission lets two loads of one key run at once, so that a key whose loads hang cannot take all
// permits. Two kinds of attempts must not wait for that, and so have other keys there:
//
//   - One for a caller alone. Otherwise hundreds of callers would learn two by two that the origin is down.
//   - One that follows a function whose caller has given up: see abandon.
func (at *attempt) Key() string { return at.name }

// abandon notes that the caller of a running function has given up. The function may ignore that. So later attempts of the key do not
// wait for it, unless the key's functions have a large part of the permits already.
func (a *loadsAtCall) abandon(key string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if k := a.callers[key]; k != nil && k.present-len(k.ready) <= a.loader.limit/abandonedShare {
		k.generation++
	}
}

// Callers implements [admission.Load].
func (at *attempt) Callers() (n int, isAwaited bool) {
	a, key := at.all, at.Call.Key()
	a.mu.Lock()
	defer a.mu.Unlock()
	n, _ = at.Call.Callers() // the first caller, and each caller that has hurried the attempt
	if k := a.callers[key]; k != nil && at.only == nil {
		n += k.came - 1
	}
	if at.runner != nil { // the admission asks at the end whether the load was of use
		return n, at.runner.stillWaits()
	}
	return n, a.canLoadLocked(key, at.only)
}
