package membership

import (
	"context"
	"sync"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
	"github.com/peercache/peercache/internal/peers"
)

// This file keeps an unreachable new process from breaking the Removes of the whole cluster.
//
// A joining process is already a member, so every invalidation waits for its acknowledgement. If
// its peers cannot reach it, for example because of a firewall, all their Removes would fail for as
// long as it lives. Yet the wait protects nothing, because a joining process serves nothing from
// memory. Such a process therefore "opts out": it asks each member not to wait for it. Its
// OnInvalidate callbacks may then hear of removals late, or never.
//
// An opt-out is a lease that the process grants to a member. Each answer of the member contains a
// "mark", a reading of the member's clock. The process sends that mark back in its next request, and
// so promises to serve nothing until [peers.OptOutTime] after the mark. A delayed request therefore
// cannot prolong the lease, and a member that hears nothing more resumes waiting for the process.
// Before the process starts to serve, it revokes its opt-outs, and waits until each member has
// confirmed that or the member's lease has expired.
//
// The members cannot simply stop waiting after a timeout, because they would not know when the
// process starts to serve (TestKeptOutProcessServesNothingRemoved):
//
//  1. The members stop waiting for process N, because it has been joining for 10 seconds.
//  2. The last active member leaves, but is still finishing its own requests. N now knows no active
//     member, so it becomes active, and loads a key.
//  3. The leaving member removes the key without telling N, and its Remove returns nil.
//
// Nor can an opt-out last until it is revoked or gossip drops the member. After a short partition,
// the process may have dropped a member that has not dropped the process
// (TestKeptOutProcessServesNothingRemovedAfterShortPartition).
//
// The opt-out takes effect within the process's first 2 seconds. It does not help in the following
// cases, in which Removes return a PartialError until the port is opened or the process stops:
//
//   - The process cannot reach some member, and so cannot ask it.
//   - Only some members can reach the process. If one of them makes the join check, the process
//     becomes active, and all members must wait for it.
//   - No member answered the join check in the process's first second, or later for about 10
//     seconds. The process then becomes active unchecked (see joinCheck.run).
//   - The process that calls Remove has left, and so have all other members.
//
// If several faults coincide, a process that has opted out can serve a removed value:
//
//  1. Process A's Remove skips process N, which has opted out. The Remove is stuck, because A cannot
//     reach the key's owner either.
//  2. N's port is opened, so N starts caching, and fetches the old value from that owner.
//  3. The owner crashes, so the Remove stops waiting and returns nil. Only the owner's
//     acknowledgement would have told A to include N after all.
//
// N normally repairs this itself, because it asks every member for missed invalidations before it
// caches anything. But if it cannot reach A, it may serve the old value until it catches up.

const (
	// optOutAfter is how long a process must have been joining before a failed join check makes it
	// opt out. The delay allows for a server that starts a moment late. It is half of the time that
	// an invalidation waits, so that even the first invalidations succeed.
	optOutAfter = time.Second

	// optOutRenewal is the longest interval between two requests to one member. A request carries a
	// mark that is one interval old, so when the next renewal is due, the lease still has
	// peers.OptOutTime minus two intervals to run.
	optOutRenewal = time.Second

	// optOutPollInterval is how often this process looks for members that it has not asked yet.
	// Their invalidations wait until it does. The value is arbitrary.
	optOutPollInterval = gossipInterval / 4
)

// An optOut keeps the members from waiting for this process between a call of start and a call of
// revoke. Both methods must be called from the same goroutine.
type optOut struct {
	gossip *Gossip

	// cancel stops the renewals and starts the revocation. It is nil unless the process has opted out.
	cancel context.CancelFunc

	// done is closed after cancel was called, once all members wait for this process again.
	done chan struct{}
}

// start opts out at all members, in the background. It does nothing if the process has already
// opted out.
func (o *optOut) start() {
	if o.cancel != nil {
		return
	}
	g, done := o.gossip, make(chan struct{})
	ctx, cancel := context.WithCancel(g.ctx)
	g.hasOptedOut.Store(true)
	if !g.run(func() {
		defer close(done)
		g.maintainOptOuts(ctx)
	}) {
		close(done)
	}
	o.cancel, o.done = cancel, done
}

// revoke ends the opt-out, waits until no member skips this process in its invalidations any more,
// and returns true. That takes at most peers.OptOutTime, plus a few seconds if a member's
// invalidations are still being fetched then. If the process has not opted out, revoke returns false
// immediately.
func (o *optOut) revoke() (hasWaited bool) {
	if o.cancel == nil {
		return false
	}
	o.cancel()
	<-o.done
	o.cancel = nil
	// If Stop cut the wait short, some leases may still be running, so the flag stays set.
	o.gossip.hasOptedOut.Store(o.gossip.ctx.Err() != nil)
	return true
}

// HasOptedOut reports whether some member may skip this process in its invalidations. While that is
// so, the process must serve nothing from memory, even if gossip has dropped all its peers.
func (g *Gossip) HasOptedOut() bool { return g.hasOptedOut.Load() }

// maintainOptOuts runs maintainOptOut for every other member, including those that join later, until
// ctx ends. It returns when all of these calls have returned.
func (g *Gossip) maintainOptOuts(ctx context.Context) {
	var requests sync.WaitGroup
	defer requests.Wait()
	var running sync.Map // the names of the members for which maintainOptOut is running
	for ; ctx.Err() == nil; pause(ctx, optOutPollInterval) {
		added := g.members.filter(func(p *record) bool {
			_, isRunning := running.Load(p.key)
			return p.standing == met && !isRunning
		})
		for p := range clock.Staggered(ctx, added) {
			running.Store(p.key, true)
			requests.Go(func() {
				defer running.Delete(p.key)
				g.maintainOptOut(ctx, p)
			})
		}
	}
}

// maintainOptOut renews the opt-out at member p until ctx ends or the member is gone, and then
// revokes it. It returns when the member no longer skips this process.
func (g *Gossip) maintainOptOut(ctx context.Context, p record) {
	var mark uint64

	// leaseEnd errs on the safe side. The lease really ends a little sooner, because the member read
	// its clock before its answer arrived here.
	var leaseEnd time.Time
	for backoff := tellRetry; ctx.Err() == nil && g.members.get(p.key).standing == met; backoff = min(2*backoff, optOutRenewal) {
		hadMark := mark != 0
		mark = g.host.OptOut(ctx, p.Member, mark)
		if mark != 0 {
			leaseEnd = time.Now().Add(peers.OptOutTime)
		}
		// A request without a mark only fetches one, and starts no lease. If this was such a request
		// and it succeeded, send the next one immediately.
		if hadMark || mark == 0 {
			pause(ctx, backoff)
		}
	}

	// Revoke the lease until the member confirms or the lease expires. A refused connection is not a
	// confirmation, because the member may have closed only its port, and still call Remove.
	leaseCtx, cancel := context.WithDeadline(g.ctx, leaseEnd)
	defer cancel()
	for backoff := tellRetry; leaseCtx.Err() == nil && !g.host.OptIn(leaseCtx, p.Member); backoff = min(2*backoff, optOutRenewal) {
		pause(leaseCtx, backoff)
	}
}
