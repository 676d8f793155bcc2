package membership

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/wire"
)

// A joining process is a member, so every invalidation waits for it. If its peers cannot reach it, as behind a firewall, all their
// Removes would fail for as long as it lives. But a joining process serves nothing from memory, so the wait protects nothing.
// Such a process therefore "opts out": it asks each member not to wait for it. Before it becomes active it revokes that, and waits
// until each member that it has asked has answered, or gossip has dropped that member.
//
// A timer in the members cannot replace the request. They would not know when the process begins to serve:
//
//  1. The members stop waiting for N, because it has been joining for 10 seconds.
//  2. The last active member leaves, and still finishes its requests. N knows no active member, becomes active, and loads a key.
//  3. The member removes the key without N, and returns nil (TestKeptOutProcessServesNothingRemoved).
//
// The member's side is at the end of this file. A member that has left or was paused may have missed the revocation, so it
// ignores opt-outs: see invalidation.Protocol.Recipients.

const (
	// optOutAfter is how long a process has been joining before a refusal makes it opt out. A server may start a moment late. It
	// is half of the time for which an invalidation waits, so that even the first invalidations succeed.
	optOutAfter = time.Second

	// optOutRepeat is the longest pause between two requests to one member. The request is repeated because a member forgets it
	// when gossip drops this process.
	optOutRepeat = time.Second

	// optOutLook is how often this process looks for members that it has not asked. Their invalidations wait until it does
	// (arbitrary: as long as a round of gossip).
	optOutLook = gossipInterval
)

// An optOut keeps the members from waiting for this process, from start to revoke.
type optOut struct {
	gossip  *Gossip
	lasting context.Context // ends when the opt-out is revoked, or gossip stops; nil before start
	end     context.CancelFunc
	ended   chan struct{} // closed when no member skips this process any more, or gossip has stopped
}

// start begins to ask the members. Later calls do nothing, also after revoke.
func (o *optOut) start() {
	if o.lasting != nil {
		return
	}
	o.lasting, o.end = context.WithCancel(o.gossip.ctx)
	o.ended = make(chan struct{})
	if !o.gossip.run(o.askAll) {
		close(o.ended)
	}
}

// revoke ends the opt-out, and waits for the members without a time limit. It returns false at once if there is nothing to revoke.
func (o *optOut) revoke() (hasWaited bool) {
	if o.lasting == nil || o.lasting.Err() != nil {
		return false
	}
	o.end()
	select {
	case <-o.ended:
	case <-time.After(knownPatience):
		o.gossip.logger.Warn("peercache: staying out of the ring: this node has asked its peers not to wait for it, and now some do not answer",
			"url", o.gossip.members.self().URL, "fix", "let this node connect to the URLs of all peers; gossip drops a peer that hangs within seconds")
		<-o.ended
	}
	return true
}

// askAll runs ask for each member, also for those that come later. It leaves out joining members: they may be just as hard to reach.
func (o *optOut) askAll() {
	defer close(o.ended)
	var requests sync.WaitGroup
	defer requests.Wait()
	var asking sync.Map // by name
	for g := o.gossip; o.lasting.Err() == nil; pause(o.lasting, optOutLook) {
		added := g.members.filter(func(p *record) bool {
			_, isAsked := asking.Load(p.key)
			return p.standing == met && p.State != Joining && !isAsked
		})
		for p := range clock.Staggered(o.lasting, added) {
			asking.Store(p.key, true)
			requests.Go(func() {
				defer asking.Delete(p.key)
				if o.awaitContact(p) {
					o.ask(p)
				}
			})
		}
	}
}

// awaitContact reports whether a member has answered at its URL while the opt-out lasts. A request that fails may have arrived, so
// it has to be revoked. Without this step, a member that this process has never reached would keep it out of the ring.
func (o *optOut) awaitContact(p record) bool {
	g := o.gossip
	for g.members.get(p.key).standing.isPresent() {
		if boot, err := answering(o.lasting, g.host, p.URL, p.Boot); err == nil && boot == p.Boot {
			return true
		}
		if !pause(o.lasting, optOutRepeat) {
			break
		}
	}
	return false
}

// ask repeats the request to a member while the opt-out lasts, and then the revocation until the member has answered it or is
// dropped. A refused connection is no answer: the member may have closed only its port, and still call Remove.
func (o *optOut) ask(p record) {
	g, knowsRequest := o.gossip, false
	for wait := tellRetry; g.ctx.Err() == nil; wait = min(2*wait, optOutRepeat) {
		standing, isRevoked := g.members.get(p.key).standing, o.lasting.Err() != nil
		if standing == unknown || isRevoked && !standing.isPresent() {
			return
		}
		if standing.isPresent() {
			err := g.host.OptOut(g.ctx, p.Member, isRevoked)
			knowsRequest = knowsRequest || err == nil
			refusal, isRefused := errors.AsType[*wire.RefusedError](err)
			isOlder := !knowsRequest && isRefused && refusal.Status == wire.Status_BAD_REQUEST // releases up to v0.7.0 skip nobody
			if isRevoked && (err == nil || isOlder) {
				return
			}
		}
		if isRevoked {
			g.pause(min(wait, admissionRetry))
		} else {
			pause(o.lasting, wait)
		}
	}
}

// An optOutState is what a member knows of the opt-out of another process.
type optOutState uint8

const (
	notOptedOut optOutState = iota // it has not asked, or gossip has dropped it since
	optedOut                       // invalidations do not wait for it
	optedIn                        // it has revoked its opt-out, or has been active. This is final: a request may arrive after its revocation
)

// HeedOptOut handles the request in which a peer opts out, or revokes that. It returns false if the request is meant for another
// process with this URL, or if gossip does not know the peer yet.
func (g *Gossip) HeedOptOut(peer *wire.Hello, req *wire.OptOut) bool {
	return req.GetReceiver() == g.members.self().Boot && g.members.noteOptOut(Member{URL: peer.GetUrl(), Boot: peer.GetBoot()}.name(), req.GetRevoked())
}

// noteOptOut is [Gossip.HeedOptOut] for the process with a name. The table of peers has the change when it returns.
func (l *memberList) noteOptOut(name string, isRevoked bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.recordLocked(name)
	switch {
	case l.mu.frozen || p.standing == unknown:
		return false
	case isRevoked:
		p.optOut = optedIn
	case p.standing != met:
		return false
	case p.optOut == notOptedOut && p.State == Joining:
		p.optOut = optedOut
	}
	l.reportLocked(p.URL)
	return true
}
