package lease

import (
	"context"
	"time"

	"github.com/peercache/peercache/internal/clock"
)

// After a lease whose functions have returned nothing for them, the callers of a key run their own functions, as they would without a
// cache. A semaphore for each key bounds how many do so at once: a caller needs one of its places, and then permits like any load.
// Quick errors free their places at once, so the bound refuses callers only if errors are slow, or if the wait for permits is long.
//
// To let these callers take turns would spare the origin. But most errors of a popular key are answers that last, such as 404 or 401,
// and a queue in front of them grows until its callers time out and fill the server (TestBadKeyLeavesRequestSlotsToOtherKeys).
// The option ShareErrors spares the origin without a queue.

const (
	// maxPlaces is how many callers of one key may run their functions each for itself in a process. A lease lasts for three functions,
	// so this serves a key of which five callers would be at the origin at once. Measured with four processes: 8 places refuse a fifth
	// of such callers, and with 24 an origin of twelve workers never works off its backlog (TestUpstreamWithBacklogRecovers).
	maxPlaces = 16

	// placeWait is how long a caller waits for a place at most. Measured: a quarter of it refuses up to 2.7 times as many callers, and
	// twice as much serves no more.
	placeWait = time.Second
)

// Places returns the number of places of each key. It leaves a third of the limit on loads to other keys, in whole permits, and one permit
// if the limit is 2. With 6 of 10 places instead of 7, up to 7 % of the callers fail in TestCallersOfMissingRowAreServedBesideJob.
func (t *Table) Places() int {
	spared := max(t.cfg.Limit/3, 1)
	return max(min(t.cfg.Limit-spared, maxPlaces), 1)
}

// AwaitPlace returns when a caller has a place, when ctx has ended, or when closed is closed. It returns false if the caller has waited
// for placeWait, or for half of the time that it had left: its function needs the other half. Leave frees the place.
//
// A nested caller needs no place. The holders of the places might wait for permits that they cannot get before its outer load has ended
// (TestNestedCallersOfMissingRowPassThoseThatWaitForPermit). The limit on the outer loads bounds the number of nested callers.
func (t *Table) AwaitPlace(ctx context.Context, me *Caller, closed <-chan struct{}) (mayGoOn bool) {
	if me.outer != nil || me.place != nil {
		return true
	}
	places := t.placesOf(me.among)
	select {
	case places <- struct{}{}:
		me.place = places
		return true
	default:
	}
	t.awaitingPlace.Add(1)
	defer t.awaitingPlace.Add(-1)
	timeout := time.NewTimer(min(placeWait, time.Duration(me.deadline-clock.Now())/2))
	defer timeout.Stop()
	select {
	case places <- struct{}{}:
		me.place = places
	case <-ctx.Done():
	case <-closed:
	case <-timeout.C:
		return false
	}
	return true
}

// placesOf returns the semaphore of a key. Most keys never need one.
func (t *Table) placesOf(k *keyCallers) chan struct{} {
	t.mu.Lock()
	defer t.mu.Unlock()
	if k.places == nil {
		k.places = make(chan struct{}, t.Places())
	}
	return k.places
}

// AwaitingPlace returns how many callers wait for a place.
func (t *Table) AwaitingPlace() int64 { return t.awaitingPlace.Load() }
