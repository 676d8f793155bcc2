package engine

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"time"

	"github.com/peercache/peercache/internal/admission"
	"github.com/peercache/peercache/internal/clock"
)

// A function for one caller alone fills no cache, and a popular key that is missing or failing can have thousands of them. They get the
// permits that other keys leave, and never none (TestBadKeyLeavesPermitsToOtherKeys):
//
//   - Their attempts are in the admission's class of background loads.
//   - Only one of them is queued there for each key, and the other callers stand in line here. The claim of a background load grows as it
//     waits, so a backlog of them would delay every miss by some hundred milliseconds.
//   - That attempt does not tell the admission of its caller's deadline, nor that the caller has gone. A queue that loses callers gets as
//     many permits as any other.
//   - While other keys have misses, a key leaves them a part of the limit. Otherwise they would wait for the end of a slow function.
//
// Only the first point holds for a nested caller, which is a loader or a function itself. In line, it might wait behind an attempt that
// cannot begin before the outer load has ended. The limit on the outer loads bounds the number of nested callers.

const (
	// sparedShare is the part of the limit on loads that a line leaves to other keys, and one permit at least (arbitrary).
	sparedShare = 10 // a tenth

	// sparingTime is for how long it does so after a miss of another key (arbitrary).
	sparingTime = time.Second
)

// A line has the callers of one key that are to run their functions each for itself. The mutex of loadsAtCall guards it.
type line struct {
	// front is the caller that may have a queued attempt. It is nil if no caller waits, or if passed has reached limitOfLineLocked.
	front *waitingCaller

	waiting []*waitingCaller // the oldest first. A caller that is no longer ready is dropped when it reaches either end
	turns   int              // counts the callers that have come to the front
	passed  int              // counts the callers that have come to the front, and have not returned yet
	burst   int              // how many callers the key had had when the first of them got in line
}

// awaitFront returns when a caller may have an attempt for itself alone, when ctx has ended, or when closed is closed. It returns an
// error if the caller has waited as long as a load may be queued.
func (a *loadsAtCall) awaitFront(ctx context.Context, me *waitingCaller, closed <-chan struct{}) error {
	if me.outer != nil || a.getInLine(me) {
		return nil
	}
	a.inLine.Add(1)
	defer a.inLine.Add(-1)
	l := a.loader
	timeout := time.NewTimer(admission.LongestWait(l.cfg.LoadTimeout))
	defer timeout.Stop()
	select {
	case <-me.atFront:
	case <-ctx.Done():
	case <-closed:
	case <-timeout.C:
		l.latest.noteRefusal()
		l.counters.mine().overloads.Add(1)
		return fmt.Errorf("%w: cache %s has reached MaxLoads or the limit of its Limiter, and the load has waited too long",
			ErrOverloaded, l.cfg.Name)
	}
	return nil
}

// getInLine adds a caller to the line of its key, and reports whether it need not wait.
func (a *loadsAtCall) getInLine(me *waitingCaller) (mayGoOn bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !me.isReadyLocked() || me.atFront != nil {
		return true
	}
	me.atFront = make(chan struct{})
	l := &me.among.line
	l.waiting = append(l.waiting, me)
	l.burst = cmp.Or(l.burst, me.among.came)
	a.advanceLocked(me.among)
	return me.hasPassed
}

// advanceLocked brings the next caller of a key to the front, if the last one has had its turn or has left. The oldest and the
// newest go in turns, for the reasons at mostPatientLocked. But the oldest is passed over if its function would probably be cut
// short.
func (a *loadsAtCall) advanceLocked(k *keyCallers) {
	l := &k.line
	if l.front != nil && l.front.index == notReady {
		l.front = nil
	}
	// Callers that have gone are dropped even while nobody may pass. Otherwise hung functions would let the line grow forever.
	for len(l.waiting) > 0 && !l.waiting[0].isReadyLocked() {
		l.waiting[0], l.waiting = nil, l.waiting[1:]
	}
	if l.passed >= a.limitOfLineLocked(k) {
		return
	}
	for l.front == nil && len(l.waiting) > 0 {
		next, last := l.waiting[0], len(l.waiting)-1
		if !next.isReadyLocked() || l.turns%2 == 0 && next.hasHalfOfItsTime(clock.Now()) {
			l.waiting[0], l.waiting = nil, l.waiting[1:]
		} else {
			next = l.waiting[last]
			l.waiting[last], l.waiting = nil, l.waiting[:last]
		}
		if next.isReadyLocked() {
			l.front, next.hasPassed = next, true
			l.turns++
			l.passed++
			close(next.atFront)
		}
	}
}

// limitOfLineLocked returns how many callers of a key may have passed the front of its line.
func (a *loadsAtCall) limitOfLineLocked(k *keyCallers) int {
	hasRecentKey := a.keys > k.number+1 && clock.Now() < clock.After(a.newestKeyAt, sparingTime)
	if !hasRecentKey && len(a.callers) <= 1 {
		return math.MaxInt
	}
	spared := max(a.loader.limit/sparedShare, 1)
	if k.came > k.line.burst {
		spared++ // for the leases of the callers that keep coming
	}
	return max(a.loader.limit-spared, 1)
}

// IsInBackground implements [admission.Load].
func (at *attempt) IsInBackground() bool { return at.only != nil }

// Patience implements [admission.Load].
func (at *attempt) Patience() time.Duration {
	if at.standsForLine() {
		return 0
	}
	return at.Call.Patience()
}

// standsForLine reports whether the attempt belongs to the caller at the front of a line.
func (at *attempt) standsForLine() bool { return at.only != nil && at.only.outer == nil }
