package node

import (
	"errors"
	"log/slog"
	"slices"
	"time"

	"github.com/peercache/peercache/internal/address"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/handoff"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
	"github.com/peercache/peercache/internal/workgroup"
)

// What a node does when peers stop answering: it finds out whether a single peer has died or left, and whether the node
// itself is cut off from all its peers.

// peerFailures tells the parts of a node which peers have ended, which means that their process is proven to be dead.
// Package membership finds the proof, and remembers it. From then on, invalidations do not wait for the peer, Gets do
// not ask it, and the handoff rescues the copies of its entries. peerFailures implements [invalidation.Judge].
type peerFailures struct {
	current       *currentRing
	roster        *roster
	discovery     *discovery
	work          *workgroup.Group     // of the member
	requests      *transport.Transport // of the member
	mover         *handoff.Mover
	invalidations *invalidation.Protocol
}

// connectionRefused notes that the URL of a peer has refused a connection. again says that it has also refused the
// previous connection.
func (f *peerFailures) connectionRefused(peer string, again bool) {
	switch g := f.discovery.gossiping(); {
	case g != nil:
		g.Examine(peer)
	case !again:
		// Without gossip there is never proof. A rescue needs none: if the peer is alive after all, it can still send its
		// invalidations, and the rescue only wastes some memory.
		f.rescue(peer)
	}
}

// verdictChanged notes that gossip has found the process with a URL to have ended, or to be alive after all.
func (f *peerFailures) verdictChanged(peer string) {
	f.invalidations.PeerJudged(peer)
	if _, ended := f.Ended(peer); ended {
		f.rescue(peer)
	} else {
		f.requests.Renew(peer)
	}
}

func (f *peerFailures) rescue(peer string) {
	f.work.Go(func() { f.mover.Rescue(peer) })
}

// Ended reports no peer as ended once this node has announced that it has left. The last member to leave closes its
// ports, so that it looks dead, but keeps its entries. A Remove that does not reach that process has to name it in its
// error.
func (f *peerFailures) Ended(peer string) (invalidation.End, bool) {
	g := f.discovery.gossiping()
	if g == nil || f.current.stage().HasGivenUpKeys() {
		return invalidation.End{}, false
	}
	end, ended := g.Ended(peer)
	return invalidation.End(end), ended
}

func (f *peerFailures) HasSuccessor(peer string, boot uint64) bool {
	g := f.discovery.gossiping()
	return g == nil || g.HasSuccessor(peer, boot)
}

// memberGone finds out in the background what has happened to a process that is no longer among the members. remaining
// is the number of members without it.
func (f *peerFailures) memberGone(url string, boot uint64, remaining int) {
	switch {
	case f.discovery.gossiping() != nil:
		f.work.Go(func() { f.checkLostMember(url, boot) })
	case remaining <= 2: // with more peers left, it does not matter whether the former member is silent
		f.work.Go(func() { f.checkRemovedMember(url) })
	}
}

// checkLostMember connects to a member that gossip has lost, unless the member is known to have left or ended. This
// process may have sent it no request since its death, and only a refused connection makes gossip examine it. If the
// member answers that it is leaving or has left, this process has missed the announcement
// (TestNodeThatSaysItHasLeftIsNoFailure).
func (f *peerFailures) checkLostMember(url string, boot uint64) {
	_, left := f.discovery.departed(url)
	if _, ended := f.Ended(url); left || ended {
		return
	}
	resp, err := f.askForMembers(url)
	refused, ok := errors.AsType[*wire.RefusedError](err)
	hasLeft := ok && refused.Status == wire.Status_DRAINING && (refused.Boot == boot || refused.Boot == 0)
	isLeaving := func(m *wire.Member) bool { return m.GetBoot() == boot && m.GetState() == wire.State_LEAVING }
	if hasLeft || slices.ContainsFunc(resp.GetList(), isLeaving) {
		f.discovery.gossiping().NoteDeparture(url, boot)
	}
}

// checkRemovedMember connects to a member that SetPeers has removed. If the member neither answers nor refuses the
// connection, it may be this process that is cut off, from the service registry too.
func (f *peerFailures) checkRemovedMember(url string) {
	_, err := f.askForMembers(url)
	if _, answered := errors.AsType[*wire.RefusedError](err); err != nil && !answered && !address.Refused(err) {
		f.roster.noteSilent(url)
	}
}

func (f *peerFailures) askForMembers(url string) (*wire.Response, error) {
	return f.requests.Call(f.work.Context(), url, &wire.Request{Op: &wire.Request_Members{Members: &wire.Members{}}})
}

// A cutOffWatch gives the invalidation protocol the facts from which it tells that the node is cut off from all its
// peers, and logs when a cut-off begins and ends. It implements [invalidation.Surroundings].
type cutOffWatch struct {
	logger    *slog.Logger
	work      *workgroup.Group // of the member
	current   *currentRing
	roster    *roster
	discovery *discovery
	members   func() []string // returns the URLs of the other members
}

func (w *cutOffWatch) HeardAt() int64 {
	if g := w.discovery.gossiping(); g != nil {
		return g.HeardAt()
	}
	return clock.Past
}

func (w *cutOffWatch) Lost(lastContact int64) int {
	if !w.current.stage().ServesMemory() {
		return 0 // a non-member has no memory that a cut-off could make stale
	}
	if g := w.discovery.gossiping(); g != nil {
		return g.MayBeAlive(lastContact - int64(splitTime))
	}
	return len(w.members()) + w.roster.silentSince(lastContact)
}

func (w *cutOffWatch) CutOff(lost int) {
	w.work.Go(func() { // a logger may block
		w.logger.Warn("peercache: this process is cut off from all its peers, and misses their Removes: "+
			"it loads values again after 10 seconds, until it has a peer", "lost", lost,
			"fix", "repair the network; if the peers are gone for good, start another process")
	})
}

func (w *cutOffWatch) Reconnected(after time.Duration) {
	w.work.Go(func() {
		w.logger.Info("peercache: this process is no longer cut off: values keep their TTL again", "after", after.Round(time.Second))
	})
}

// splitTime is how long a member that has failed may be behind a partition, and call Remove there. Invalidations are
// delivered for as long. After that it counts as dead, or one crash would end VerifyEvery forever.
const splitTime = 10 * time.Minute

func (n *Node) mayBeSplit() bool {
	g := n.gossiping()
	return g != nil && g.MayBeSplit(splitTime)
}
