package postgres

import (
	"context"
	"time"
)

// This file repeats removals that a slow peer may have applied in the wrong order.
//
// The order matters if one cache is built from another, say pages from users: the user must be
// removed before the page (see order.go). If a peer, another process of the cluster, does not
// acknowledge a removal in time, the Follower moves on, and the cache keeps delivering the removal
// in the background. Such late removals usually arrive in order. But no cache promises that, and a
// peercache.Client may send each one through a different member of the cluster. Then this can
// happen (TestChainIsRemovedAgainAfterPeerHangs):
//
//  1. The removal of a user is delayed, and the Follower goes on to remove the page.
//  2. A process that has received only the second removal builds a new page from the old user.
//  3. The first removal arrives, but the outdated page stays.
//
// The Follower therefore keeps such removals in remover.unordered, and repeats them once all peers
// acknowledge again. To find out when that is, it sends probes: a probe removes just one key from
// each affected cache. Retrying all the removals instead would keep the healthy processes from
// caching those keys for as long as the peer is slow. The repetition usually follows within two
// seconds of the recovery. A process that the cluster has dropped needs none.

const (
	// probeInterval is the initial delay before each probe. The value is arbitrary: a probe costs at
	// most one load per cache.
	probeInterval = time.Second

	// maxProbeBackoff is the longest delay before a probe. The delay doubles whenever the peers
	// acknowledge a probe but not the repeated removals, since those may be what overloads them. The
	// value is arbitrary.
	maxProbeBackoff = 16 * time.Second

	// probeKey is the key that a probe removes if no changed key is at hand, as after a Clear.
	probeKey = "peercache-probe"
)

// repeat waits for removals to appear in r.unordered, and repeats them once all peers acknowledge
// again. It runs until a cache fails or ctx ends. In the latter case it returns nil, and leaves the
// unfinished removals in r.unordered.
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

// repeatQueued probes until all peers acknowledge, and then repeats the removals in r.unordered. It
// starts over if some peer does not acknowledge those. It returns nil once they have succeeded, or
// if there are none.
func (r *remover) repeatQueued(ctx context.Context) error {
	for delay := probeInterval; ; {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(delay):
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
		// Stop on success or on a real failure. Try again only if some peers did not acknowledge.
		if failure := r.ignorePartial(ctx, err); failure != nil || err == nil {
			return failure
		}
		delay = min(2*delay, maxProbeBackoff)
	}
}

// probe removes one key from each cache that has removals in r.unordered. It returns false if a
// peer does not acknowledge in time, or if ctx ends. It ignores other errors, and leaves it to the
// repeated removals to run into them.
func (r *remover) probe(ctx context.Context) bool {
	for c, key := range r.unordered.sample(probeKey) {
		err := r.follower.callWithRetry(ctx, callTimeout, func(ctx context.Context) error {
			return c.Remove(ctx, key)
		})
		if isPartial(err) || ctx.Err() != nil {
			return false
		}
	}
	return true
}
