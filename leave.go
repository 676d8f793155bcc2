package peercache

import (
	"context"
	"net/http"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/handoff"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/lifecycle"
	"github.com/peercache/peercache/internal/membership"
	"github.com/peercache/peercache/internal/wire"
)

const (
	// drainTime is how long a leaving node goes on answering after its leave is announced, unless all
	// peers have said that they know. It is a part of wire.MaxLeaveTime.
	drainTime = 2 * time.Second

	// announceTime is about how long gossip needs to announce a leave.
	announceTime = 500 * time.Millisecond
)

// This does not compile if a process that is cut off may leave for longer than wire.MaxLeaveTime. Gossip has 5 s of it.
const _ = uint64(wire.MaxLeaveTime - handoff.Patience - drainTime - 5*time.Second)

// Leave takes the node out of the cluster without losing its cached values. Call it when the process shuts down, before
// http.Server.Shutdown. [Node.Run] calls it for you.
//
// Leave tells the peers, and then hands off this node's entries to the nodes that hold them next, the most used first.
// Gets keep working meanwhile. The handoff includes caches that were closed in the last 10 seconds, or are closed while
// it runs. It takes as long as it needs, but stops shortly before ctx's deadline, or if no peer has accepted an entry
// for 5 seconds. That is not an error: a warning and [NodeStats].LeftBehind report how many entries were not handed
// off.
//
// Leave returns when all peers have confirmed that they no longer need this node. If a peer does not confirm, or if the
// node uses SetPeers, the node first goes on answering requests for 2 more seconds. After Leave has returned, the node
// no longer answers peers. Timers of the gossip library end within 2 seconds, and running loads within LoadTimeout.
//
// # After Leave
//
// The node's caches keep working until the process exits, so that the service can finish its last requests. Each Get
// asks the key's owner, and nothing is kept in memory. Set, Remove, RemovePrefix and Clear reach all members, including
// members that have joined since. They return a [*PartialError] for members that do not acknowledge within 2 seconds.
//
// Between such calls the node has no goroutine and no connection, except that a request for the list of members may
// outlive its caller by 1.25 seconds. If this node was the last member, its caches continue alone, and keep values for
// [Options].CopyTTL at most, or for 10 seconds if that is 0.
//
// # Special cases
//
// If ctx ends during Leave, Leave stops waiting and returns ctx's error. If ctx has already ended when Leave is called,
// the node stops at once and no longer uses the cluster: Gets call the loader, and Set, Remove, RemovePrefix and Clear
// return a [*PartialError]. A second Leave waits for the first, and its ctx has the same two effects.
//
// Leave logs a warning if this node has set or removed keys and no other process has heard of it, for example because
// the seeds are wrong. A program that only removes keys should not join at all, but use [Dial].
func (n *Node) Leave(ctx context.Context) error {
	at := clock.Now()
	stops := ctx.Err() != nil
	ctx, cutShort := context.WithCancel(ctx)
	defer cutShort()
	n.mu.Lock()
	cutFirst := n.cutShort
	if cutFirst == nil {
		n.cutShort = cutShort
	}
	n.mu.Unlock()
	var err error
	if cutFirst == nil {
		err = n.depart(ctx, at)
	} else {
		err = n.awaitLeave(ctx, cutFirst)
	}
	if stops {
		n.senders.stopNonMember()
	}
	return err
}

// depart does the work of the first Leave, which was called at a time.
func (n *Node) depart(ctx context.Context, at int64) error {
	expectsOthers := n.expectsOthers() // before the leave, which makes the node forget
	n.stages.apply(lifecycle.LeaveCalled)
	d := &departure{
		gossip:  n.gossiping(), // no Join can start gossip from now on
		current: n.current, stages: n.stages, work: n.work, caches: n.caches, invalidations: n.invalidations, ownTransport: n.ownTransport,
	}
	err := d.drain(ctx)
	d.finish()
	if lost := n.invalidations.Unheard(); lost > 0 && expectsOthers {
		n.logger.Warn("peercache: this node leaves with invalidations that no other process has got: others may go on serving the old values",
			"url", n.self.URL, "n", lost, "fix", "check the seeds or peers, and repeat the Removes; a job that only removes keys should use Dial")
	}
	if n.rings.hasBeenActive() {
		n.logger.Info("peercache: left the cluster", "url", n.self.URL, "took", time.Duration(clock.Now()-at))
	}
	close(n.left)
	return err
}

// expectsOthers reports whether there may be other processes that need this node's invalidations. There are none if the node was
// started as the only one, or if the others have left in order.
func (n *Node) expectsOthers() bool {
	if n.discovery.isIdle() || len(n.invalidations.Recipients().Peers) > 0 || n.mayBeSplit() || n.invalidations.Fence().IsCutOff() {
		return true
	}
	g, hasMetOthers := n.gossiping(), n.requests.Reached() || n.handshake.wasReached()
	return g != nil && g.SeedsFail() && !hasMetOthers
}

// awaitLeave waits for a Leave that is running, and cuts it short when ctx ends.
func (n *Node) awaitLeave(ctx context.Context, cutShort func()) error {
	select {
	case <-n.left:
		return nil
	default:
	}
	select {
	case <-n.left:
		return nil
	case <-ctx.Done():
		cutShort()
		<-n.left
		return ctx.Err()
	}
}

// A departure takes a node from the stage after LeaveCalled to Left or LeftLast.
type departure struct {
	gossip        *membership.Gossip // nil unless the node has joined
	current       *currentRing
	stages        *stageOwner
	work          *workGroup // of the member
	caches        *engine.Caches
	invalidations *invalidation.Protocol
	ownTransport  *http.Transport // nil if the options have one

	handedOff bool // read only when gossip has stopped, whose goroutine may set it
}

// drain announces the leave, hands off entries, and goes on answering for a while.
func (d *departure) drain(ctx context.Context) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if d.isAlone() {
		return nil
	}
	d.caches.Mover().BeginLeave()
	// The last step as a member. After it, gossip tells the peers that the node has left, and they send it no invalidations.
	last := func() {
		d.handOff(ctx)
		d.stages.apply(lifecycle.Excluded)
	}
	if d.gossip == nil {
		last()
	} else if heeded, err := d.gossip.Leave(ctx, last); err != nil {
		return err
	} else if heeded {
		d.stages.apply(lifecycle.Excluded) // if all members leave together, the peers may be gone before last has run
		return d.awaitAnswers(ctx)
	}
	return pause(ctx, drainTime)
}

// handOff sends this node's entries to the nodes that hold them without it. If ctx has a deadline, it leaves time
// to announce the leave: a quarter of the rest at most, because gossip is fast while all peers answer.
func (d *departure) handOff(ctx context.Context) {
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline.Add(-min(announceTime, time.Until(deadline)/4)))
		defer cancel()
	}
	d.handedOff = true
	d.caches.Mover().Leave(ctx)
}

// awaitAnswers waits until no peer waits for a load in this process, for drainTime at most. No new request
// comes: the peers have a ring without this node.
func (d *departure) awaitAnswers(ctx context.Context) error {
	for began := clock.Now(); d.caches.Waiting() > 0 && time.Duration(clock.Now()-began) < drainTime; {
		if err := pause(ctx, 5*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// finish ends everything that the node runs as a member. If other members remain, the node goes on as a non-member. If
// none remain, its caches continue alone, and may trust their entries only as of when the leave began. If all members
// leave together, all become non-members: two processes that kept their entries would not tell each other of a Remove.
func (d *departure) finish() {
	alone := d.current.stage().IsMember() && d.isAlone()
	if !alone {
		d.stages.apply(lifecycle.Excluded) // before the member's requests end, so that their callers can go on as a non-member
	}
	d.caches.Mover().Stop()
	d.stages.apply(lifecycle.StoppedAnswering)
	if d.gossip != nil {
		d.gossip.Stop()
	}
	d.work.wait()
	if !alone && !d.handedOff {
		d.handOff(d.work.Context()) // the context has ended, so this only counts and logs that all entries stay behind
	}
	d.caches.Stop()
	if d.ownTransport != nil {
		d.ownTransport.CloseIdleConnections()
	}
	d.stages.apply(lifecycle.Finished)
	d.invalidations.Stop() // last, because it lowers the fence, and the Gets that wait at the fence then look into memory
}

// isAlone reports whether there is no other member.
func (d *departure) isAlone() bool {
	if d.gossip != nil {
		return d.gossip.Alone()
	}
	return len(d.invalidations.Members()) == 0
}

func pause(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
