package engine

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/store"
)

// This file decides what callers do after a lease whose functions have returned nothing for them. If each ran its own function, all
// would learn soon that the origin is down. But a stream of callers would then keep the origin down, and crowd out the one function
// whose result is stored. So only the first burst of callers does that:
//
//	verdict of the lease   the key in this process   the waiting callers
//	store.NotShared        stops failing             run their own functions
//	store.Failed           begins to fail            run their own functions: they are the first burst
//	                       is failing already        join the next lease, and so wait for their turns
//	store.KeepsFailing     is failing from now on    join the next lease, unless they belong to the first burst
//
// The verdict is store.KeepsFailing if a function fails in a process where its key is failing, or if the lease has begun during the
// first burst (see legacy). So the callers in all processes wait. A key also stops failing when its callers get a value, and when
// the last of them has returned. A caller that has had no turn within LoadTimeout gets ErrOverloaded.
//
// The success of a function for one caller alone changes nothing. It is not stored, and the other callers may have bad credentials.

// groups is the number of groups into which the callers of a failing key are dealt: see failingKey.nextLocked (arbitrary).
const groups = 10

// A load that waits for its turn at a nested key counts against the limit of its own cache. So only a quarter of that limit may wait
// (arbitrary), and further loads run their functions alone. Otherwise one failing row would fail the healthy pages of a cache that
// reads it (TestLoadsThatWaitForFailingKeyLeaveRoomInTheirCache). To refuse them instead would fail loads that handle the row's error.
const heldUpShare = 4

// A failingKey is what a process knows of a key while that is failing. The mutex of loadsAtCall guards it.
type failingKey struct {
	turns int           // counts the turns of callers in this process since the key began to fail
	took  time.Duration // how long the function of the last such turn has run
}

// A course is what a caller does after a lease that has ended with a verdict.
type course uint8

const (
	loadAlone     course = iota // the caller runs its function for itself alone
	waitForTurn                 // it joins the next lease
	giveUpWaiting               // it returns the error of refuseCaller
)

// courseAfter applies the verdict of a lease for which a caller has waited. All callers of that lease do so, each when it wakes.
func (a *loadsAtCall) courseAfter(me *waitingCaller, verdict store.MissCause) course {
	a.mu.Lock()
	defer a.mu.Unlock()
	k := me.among
	switch {
	case verdict == store.NotShared:
		k.failing = nil
		return loadAlone
	case k.failing == nil:
		k.failing = new(failingKey)
		if verdict == store.Failed {
			for _, c := range k.ready {
				c.isReleased = true
			}
		}
	}
	switch {
	case me.isReleased:
		return loadAlone
	case me.isOverdue:
		return giveUpWaiting
	case me.outer == nil || me.holdsUpOuter:
		return waitForTurn
	case me.outer.loader.takeRoomToWait():
		me.holdsUpOuter = true
		return waitForTurn
	}
	me.isReleased = true
	return loadAlone
}

// takeRoomToWait reports whether one more of the loader's calls may wait for its turn at a failing key, and counts it if so.
func (l *loader) takeRoomToWait() bool {
	if l.heldUp.Add(1) <= int64(l.limit/heldUpShare) {
		return true
	}
	l.heldUp.Add(-1)
	return false
}

// noteOverdue notes that a caller has waited for LoadTimeout, and interrupts it if it waits for a turn.
func (a *loadsAtCall) noteOverdue(me *waitingCaller) {
	a.mu.Lock()
	me.isOverdue = true
	waitsForTurn := me.among.failing != nil && !me.isReleased
	a.mu.Unlock()
	if waitsForTurn {
		me.interrupt()
	}
}

// refuseCaller counts a caller that has waited too long for its turn, and returns its error.
func (l *loader) refuseCaller() error {
	l.counters.mine().overloads.Add(1)
	return fmt.Errorf("%w: the functions of GetOrLoad keep failing for a key of cache %s, so they run one at a time, "+
		"and this caller has had no turn within LoadTimeout (%v): "+
		"repair the origin, list errors for missing rows in Options.NotFound, or set Options.ShareErrors",
		ErrOverloaded, l.cfg.Name, l.cfg.LoadTimeout)
}

// noteFailure notes that the function of an attempt has failed after a time, and returns the cause with which the attempt ends.
func (at *attempt) noteFailure(took time.Duration) store.MissCause {
	at.all.mu.Lock()
	defer at.all.mu.Unlock()
	f := at.runner.among.failing
	if f == nil || at.only != nil {
		return store.Failed
	}
	f.took = took
	return store.KeepsFailing
}

// noteSuccess notes that the function of an attempt has not failed.
func (at *attempt) noteSuccess() {
	if at.only == nil {
		at.all.stopFailing(at.runner)
	}
}

// stopFailing notes that a function has succeeded for the key of a caller.
func (a *loadsAtCall) stopFailing(me *waitingCaller) {
	a.mu.Lock()
	defer a.mu.Unlock()
	me.among.failing = nil
}

// nextLocked returns the caller that gets the next turn, or nil if the turn is to go to the most patient caller, as for a key that
// is not failing.
//
// Perhaps only some callers fail, and those may have the latest deadlines, so the turns rotate. But first in, first out would not
// do, for the reasons at mostPatientLocked. Nor would the newest caller, if every tenth has good credentials and ten come during
// each function. So the callers are dealt into groups as they come, and the groups take turns. Of three turns, one goes to each of:
//
//   - the caller of the group with the latest deadline, or else the newest;
//   - the caller of any group with the earliest deadline, or else the oldest. So callers with short timeouts are not outnumbered by those
//     that stay longer, and no worker of a pool waits forever;
//   - a random caller of the group, so that no pattern of arrivals shuts some out.
func (f *failingKey) nextLocked(ready []*waitingCaller) *waitingCaller {
	now := clock.Now()
	var latest, earliest, random *waitingCaller
	var members int // of the group
	for _, c := range ready {
		if !f.hasEnoughTimeLocked(c, now) || !c.isReadyLocked() {
			continue
		}
		if earliest == nil || c.deadline < earliest.deadline || c.deadline == earliest.deadline && c.number < earliest.number {
			earliest = c
		}
		if c.number%groups != f.turns%groups {
			continue
		}
		if latest == nil || c.deadline > latest.deadline || c.deadline == latest.deadline && c.number > latest.number {
			latest = c
		}
		members++
		if rand.IntN(members) == 0 {
			random = c
		}
	}
	return [...]*waitingCaller{latest, earliest, cmp.Or(random, earliest)}[f.turns%3]
}

// hasEnoughTimeLocked reports whether a caller has half of its time left, and more than the last function has taken. A function that is
// cut short burdens the origin, and cannot show that it has recovered.
func (f *failingKey) hasEnoughTimeLocked(c *waitingCaller, now int64) bool {
	return c.hasHalfOfItsTime(now) && c.deadline > clock.After(now, f.took)
}
