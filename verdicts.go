package peercache

import "github.com/peercache/peercache/internal/invalidation"

// verdicts tell all parts of a node which peers have ended. Package membership finds the proof, and remembers it. From
// then on, invalidations do not wait for the peer, Gets do not ask it, and the handoff rescues the copies of its entries.
// It implements [invalidation.Judge].
type verdicts struct{ node *Node }

// refused notes that the URL of a peer has refused a connection. again says that it has refused the one before too.
func (v verdicts) refused(peer string, again bool) {
	switch g := v.node.gossiping(); {
	case g != nil:
		g.Examine(peer)
	case !again:
		// Without gossip there is never proof. A rescue needs none: if the peer is alive after all, it can still send its
		// invalidations, and the rescue only wastes some memory.
		v.rescue(peer)
	}
}

// changed notes that the process with a URL has ended, or is alive after all.
func (v verdicts) changed(peer string) {
	v.node.invalidations.PeerJudged(peer)
	if _, ended := v.Ended(peer); ended {
		v.rescue(peer)
	} else {
		v.node.requests.Renew(peer)
	}
}

func (v verdicts) rescue(peer string) {
	v.node.asMember(func() { v.node.caches.Mover().Rescue(peer) })
}

// Ended reports no end once this node has said that it has left. The last member to leave closes its ports and keeps its
// entries, and a Remove that does not reach that process has to name it.
func (v verdicts) Ended(peer string) (invalidation.End, bool) {
	g := v.node.gossiping()
	if g == nil || v.node.client.Load() != nil && !v.node.isJoined() {
		return invalidation.End{}, false
	}
	end, ended := g.Ended(peer)
	return invalidation.End(end), ended
}

func (v verdicts) HasSuccessor(peer string, boot uint64) bool {
	g := v.node.gossiping()
	return g == nil || g.HasSuccessor(peer, boot)
}
