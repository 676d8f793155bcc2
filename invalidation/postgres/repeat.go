package postgres

import (
	"context"
	"time"
)

// A cache goes on delivering a removal that a peer has not acknowledged. Late removals of one process
// usually arrive in order, but no cache promises that, and a Client may send each through another
// member. Then this can happen (TestChainIsRemovedAgainAfterPeerHangs):
//
//	1. The removal of a user is delayed, and the Follower goes on to remove the page.
//	2. A process that has got only the second removal makes a new page of the old user.
//	3. The first removal arrives, and the old page stays.
//
// So the Follower repeats such removals once all peers acknowledge again. Until then it only probes:
// to repeat them every time would keep the healthy processes from caching these keys.

const (
	// probeEvery is the pause between two probes. Arbitrary: a probe costs one load at most.
	probeEvery = time.Second

	// maxProbePause limits that pause. It doubles whenever peers acknowledge a probe, but not the
	// repetition, which may be what overloads them. Arbitrary.
	maxProbePause = 16 * time.Second

	// probeKey is what a probe removes if it has no changed key, as after a Clear.
	probeKey = "peercache-probe"
)

// repeat repeats the removals of r.unordered whenever all peers acknowledge again. It returns nil when
// ctx ends, and leaves the unfinished removals in r.unordered then.
func (r *remover) repeat(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-r.unordered.ready:
		}
		if err := r.repeatQueued(ctx); err != nil && ctx.Err() == nil {
			return err
		}
	}
}

// repeatQueued returns nil when r.unordered is empty.
func (r *remover) repeatQueued(ctx context.Context) error {
	for pause := probeEvery; ; {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(pause):
		}
		if !r.probe(ctx) {
			continue
		}
		b := r.unordered.take().caches
		if len(b) == 0 {
			return nil
		}
		err := r.removeInOrder(ctx, b, repeatTimeout, nil)
		if err != nil {
			r.unordered.addBatch(b)
		}
		if failed := r.withoutPartial(ctx, err); failed != nil || err == nil {
			return failed
		}
		pause = min(2*pause, maxProbePause)
	}
}

// probe removes one key from each cache of r.unordered. It returns false if a peer does not acknowledge
// that in time. Other errors are left for the repetition to find.
func (r *remover) probe(ctx context.Context) bool {
	for c, key := range r.unordered.sample(probeKey) {
		err := r.follower.callInTime(ctx, callTimeout, func(ctx context.Context) error { return c.Remove(ctx, key) })
		if isPartial(err) || ctx.Err() != nil {
			return false
		}
	}
	return true
}
