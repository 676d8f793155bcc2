package peercache

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/membership"
	"github.com/peercache/peercache/internal/ring"
	"github.com/peercache/peercache/internal/wire"
)

const (
	// handoffTimeout bounds the handoff of a leaving node. It is a part of wire.MaxLeaveTime.
	handoffTimeout = 5 * time.Second

	// drainTime is how long a leaving node goes on answering after its leave is announced, unless all
	// peers have said that they know. It is a part of wire.MaxLeaveTime.
	drainTime = 2 * time.Second

	// announceTime is about how long gossip needs to announce a leave.
	announceTime = 500 * time.Millisecond
)

// This does not compile if a leave may take longer than wire.MaxLeaveTime. Gossip has 5 s of it.
const _ = uint64(wire.MaxLeaveTime - handoffTimeout - drainTime - 5*time.Second)

// Leave leaves the cluster. It tells the peers, and hands off this node's entries to the nodes that own
// them next, for 5 seconds at most. It ends when all peers have answered that they no longer need this
// node: half a second for 20,000 entries of 1 KiB. If a peer does not answer, or after SetPeers, the node
// goes on answering for 2 more seconds. When Leave returns, the node no longer answers peers. (Timers of
// the gossip library end within 2 seconds, loads within LoadTimeout.) Call it before http.Server.Shutdown.
//
// The node's caches can still be used until the process ends: the node is a client of the cluster now.
// Its Gets ask the owners, and keep nothing in memory. Its Sets, Removes and Clears reach all members,
// also those that have joined since, and a [*PartialError] names those that do not acknowledge within
// 2 seconds. Between calls the node has no goroutine and no connection, but a request for the members may
// outlive its caller by 1.25 seconds. If there were no other members, its caches continue alone, and
// keep values for CopyTTL at most.
//
// If ctx ends, Leave skips the rest of the waits and returns ctx's error. With a ctx that has ended it
// stops the node at once: then Gets call the loader, and Sets, Removes and Clears return a
// [*PartialError]. A second Leave waits for the first, and can cut it short or stop the node in the
// same way.
func (n *Node) Leave(ctx context.Context) error {
	at := clock.Now()
	stops := ctx.Err() != nil
	ctx, cutShort := context.WithCancel(ctx)
	defer cutShort()
	n.mu.Lock()
	first := n.phase < phaseLeaving
	if first {
		n.phase, n.cutShort = phaseLeaving, cutShort
	}
	g, cutFirst := n.gossip, n.cutShort
	n.mu.Unlock()
	var err error
	if first {
		d := &departure{node: n, gossip: g, began: at}
		err = d.drain(ctx)
		d.finish()
	} else {
		err = n.awaitLeave(ctx, cutFirst)
	}
	if c := n.asClient.Load(); stops && c != nil {
		c.stop()
	}
	return err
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

// A departure is the first Leave of a node.
type departure struct {
	node     *Node
	gossip   *membership.Gossip                   // nil unless the node has joined
	began    int64                                // from then on, peers may no longer send the node invalidations
	handedTo atomic.Pointer[consistenthash.Table] // of the nodes that got its entries; nil before the handoff
}

// drain announces the leave, hands off entries, and goes on answering for a while.
func (d *departure) drain(ctx context.Context) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if d.isAlone() {
		return nil
	}
	n := d.node
	r := n.view() // before this node removes itself from the ring
	n.caches.Mover().Stop()
	last := func() { // as a member: then peers are told that it has left, and send it no invalidations
		d.handOff(ctx, r)
		n.rings.becomeClient()
	}
	if d.gossip == nil {
		last()
	} else if heeded, err := d.gossip.Leave(ctx, last); err != nil {
		return err
	} else if heeded {
		n.rings.becomeClient() // if all leave together, the others may be gone before last has run
		return d.awaitAnswers(ctx)
	}
	if err := pause(ctx, drainTime/2); err != nil {
		return err
	}
	d.correctHandoff()
	return pause(ctx, drainTime/2)
}

// handOff sends this node's entries to the nodes that own them without it, for handoffTimeout at
// most. If ctx ends soon, it leaves enough time to announce the leave.
func (d *departure) handOff(ctx context.Context, r *ring.Ring) {
	limit := handoffTimeout
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)-announceTime)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if ctx.Err() != nil || r.Self < 0 { // a node that is not in the ring owns nothing
		return
	}
	n, mover := d.node, d.node.caches.Mover()
	start, sent := clock.Now(), mover.Sent()
	next := n.view().Others()
	d.handedTo.Store(next)
	total := mover.Leave(r.Table, next)
	if total == 0 {
		return
	}
	n.logger.Info("peercache: leaving: handing off entries", "n", total)
	for more := total; more > 0; total += more {
		mover.Drain(ctx)
		more = d.correctHandoff()
	}
	n.logger.Info("peercache: leaving: handed off entries", "n", mover.Sent()-sent, "of", total, "took", time.Duration(clock.Now()-start))
}

// correctHandoff sends entries again that were handed off to nodes that have turned out to leave too. It
// returns their number.
func (d *departure) correctHandoff() int {
	from, to := d.handedTo.Load(), d.node.view().Others()
	if from == nil || from.Digest() == to.Digest() {
		return 0
	}
	d.handedTo.Store(to)
	return d.node.caches.Mover().Leave(from, to)
}

// awaitAnswers waits until no peer waits for a load in this process, for drainTime at most. No new request
// comes: the peers have a ring without this node.
func (d *departure) awaitAnswers(ctx context.Context) error {
	for began := clock.Now(); d.node.caches.Waiting() > 0 && time.Duration(clock.Now()-began) < drainTime; {
		if err := pause(ctx, 5*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

// finish ends everything that the node runs as a member. If there are others, it remains their client. If
// not, its caches are alone, and may trust their entries only as of when the leave began. If all leave
// together, all remain clients: two that kept entries would not tell each other of a Remove.
func (d *departure) finish() {
	n := d.node
	alone := !n.view().Client && d.isAlone()
	if !alone {
		n.rings.becomeClient() // before its requests as a member end: those that wait for it continue
	}
	n.caches.Mover().Stop()
	n.mu.Lock()
	n.phase = phaseLeft
	n.mu.Unlock()
	n.end(engine.ErrLeft)
	if d.gossip != nil {
		d.gossip.Stop()
	}
	n.work.Wait()
	if n.ownTransport != nil {
		n.ownTransport.CloseIdleConnections()
	}
	n.rings.end(alone, d.began)
	n.invalidations.Stop() // last: it lowers the fence, and Gets that wait for that look into memory
	select {
	case <-n.ready:
		n.logger.Info("peercache: left the cluster", "url", n.self.URL, "took", time.Duration(clock.Now()-d.began))
	default: // it was never in
	}
	close(n.left)
}

// isAlone reports whether there is no other member.
func (d *departure) isAlone() bool {
	if d.gossip != nil {
		return d.gossip.Alone()
	}
	return len(d.node.invalidations.Members()) == 0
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
