package membership

import (
	"context"
	"sync"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
	"github.com/peercache/peercache/internal/peers"
)

// A joining process is a member, so every invalidation waits for it. If its peers cannot reach it, as behind a firewall, all their
// Removes would fail for as long as it lives. But a joining process serves nothing from memory, so the wait protects nothing.
// Such a process therefore "opts out": it asks each member not to wait for it.
//
// An opt-out is a lease that the process gives to a member. Each answer of the member has a mark, which is a reading of its clock. The
// next request returns that mark, and promises that the process serves nothing until [peers.OptOutTime] after it. So a request
// that is late extends nothing, and a member that hears no more waits for the process again by itself. Before the process serves, it
// revokes its opt-outs, and waits until each member has answered that, or the member's lease has ended.
//
// A timer in the members cannot replace the request. They would not know when the process begins to serve:
//
//  1. The members stop waiting for N, because it has been joining for 10 seconds.
//  2. The last active member leaves, and still finishes its requests. N knows no active member, becomes active, and loads a key.
//  3. The member removes the key without N, and returns nil (TestKeptOutProcessServesNothingRemoved).
//
// Nor can an opt-out last until it is revoked, or gossip drops the member. After a short partition, the process may have dropped a
// member that has not dropped it (TestKeptOutProcessServesNothingRemovedAfterShortPartition).

const (
	// optOutAfter is how long a process has been joining before a refusal makes it opt out. A server may start a moment late. It
	// is half of the time for which an invalidation waits, so that even the first invalidations succeed.
	optOutAfter = time.Second

	// optOutRenewal is the longest pause between two requests to one member. A request returns a mark of that age, so a lease
	// outlasts the next renewal by peers.OptOutTime less two pauses.
	optOutRenewal = time.Second

	// optOutLook is how often this process looks for members that it has not asked. Their invalidations wait until it does
	// (arbitrary: a quarter of a round of gossip).
	optOutLook = gossipInterval / 4
)

// An optOut keeps the members from waiting for this process, from start to revoke. One goroutine calls these two methods.
type optOut struct {
	gossip *Gossip
	end    context.CancelFunc // nil unless the process has opted out
	ended  chan struct{}      // closed after end, when no member skips this process any more
}

// start begins to ask the members, unless the process has opted out already.
func (o *optOut) start() {
	if o.end != nil {
		return
	}
	g, ended := o.gossip, make(chan struct{})
	lasting, end := context.WithCancel(g.ctx)
	g.hasOptedOut.Store(true)
	if !g.run(func() {
		defer close(ended)
		g.optOutAtAll(lasting)
	}) {
		close(ended)
	}
	o.end, o.ended = end, ended
}

// revoke ends the opt-out, and waits until no member skips this process, which takes peers.OptOutTime at most. A sync that is
// running then may take some seconds more. revoke returns false at once if there is nothing to revoke.
func (o *optOut) revoke() (hasWaited bool) {
	if o.end == nil {
		return false
	}
	o.end()
	<-o.ended
	o.end = nil
	o.gossip.hasOptedOut.Store(o.gossip.ctx.Err() != nil) // Stop cuts the wait short
	return true
}

// HasOptedOut reports whether some member may skip this process. The process must serve nothing from memory then, even if gossip
// has dropped all its peers.
func (g *Gossip) HasOptedOut() bool { return g.hasOptedOut.Load() }

// optOutAtAll runs optOutAt for each other member until lasting ends, also for the members that come later.
func (g *Gossip) optOutAtAll(lasting context.Context) {
	var requests sync.WaitGroup
	defer requests.Wait()
	var asking sync.Map // by name
	for ; lasting.Err() == nil; pause(lasting, optOutLook) {
		added := g.members.filter(func(p *record) bool {
			_, isAsked := asking.Load(p.key)
			return p.standing == met && !isAsked
		})
		for p := range clock.Staggered(lasting, added) {
			asking.Store(p.key, true)
			requests.Go(func() {
				defer asking.Delete(p.key)
				g.optOutAt(lasting, p)
			})
		}
	}
}

// optOutAt renews the opt-out at one member, until lasting ends or the member is gone. It returns when that member no longer skips
// this process.
func (g *Gossip) optOutAt(lasting context.Context, p record) {
	var mark uint64
	var leaseEnd time.Time // by the member's clock, the lease ends sooner: the member has read its mark before the answer came here
	for wait := tellRetry; lasting.Err() == nil && g.members.get(p.key).standing == met; wait = min(2*wait, optOutRenewal) {
		hadMark := mark != 0
		mark = g.host.OptOut(lasting, p.Member, mark)
		if mark != 0 {
			leaseEnd = time.Now().Add(peers.OptOutTime)
		}
		if hadMark || mark == 0 { // otherwise the request has only fetched a mark
			pause(lasting, wait)
		}
	}
	// A refused connection is no answer: the member may have closed only its port, and still call Remove.
	lease, cancel := context.WithDeadline(g.ctx, leaseEnd)
	defer cancel()
	for wait := tellRetry; lease.Err() == nil && !g.host.OptIn(lease, p.Member); wait = min(2*wait, optOutRenewal) {
		pause(lease, wait)
	}
}
