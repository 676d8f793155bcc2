package invalidation

import (
	"slices"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/wire"
)

// This file keeps calls from waiting for dead members. A process has "ended" if it is proven dead: its URL and its
// gossip port both refuse connections. Gossip counts it as a member for some more seconds, but it serves nothing, so it
// is not a recipient of new invalidations.
//
// A new process (a successor) may already listen at the same URL, without this process knowing. So each request lists
// the processes that the sender has left out as ended. The receiver normally leaves them out of the members in its
// acknowledgement too. If it knows a successor, it keeps that URL in the list, and the caller then sends the
// invalidation there after all (TestRemoveReachesSuccessorOfEndedProcess).

// maxEnded is how many ended processes of a request a peer looks at: more than a cluster is designed for. Any further
// ones stay among the members in its acknowledgement.
const maxEnded = 256

// PeerEnded makes the calls that wait for a peer find out that it has ended.
func (p *Protocol) PeerEnded(peer string) { p.outbox.retryNow(peer) }

// recipientsFor returns the recipients without the processes that a peer says have ended.
func (p *Protocol) recipientsFor(ended []*wire.Member) Recipients {
	r, view := p.Recipients(), p.peers.View()
	for _, m := range ended[:min(len(ended), maxEnded)] {
		if !view.HasSuccessor(m.GetUrl(), m.GetBoot()) {
			r = r.without(m.GetUrl())
		}
	}
	return r
}

// without removes a recipient.
func (r Recipients) without(peer string) Recipients {
	if i := slices.Index(r.Peers, peer); i >= 0 {
		r.Peers = slices.Concat(r.Peers[:i], r.Peers[i+1:])
		r.hash -= consistenthash.Seed(peer)
	}
	return r
}
