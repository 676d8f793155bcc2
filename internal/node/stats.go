package node

import (
	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/handoff"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/membership"
	"github.com/peercache/peercache/internal/transport"
)

// Stats are the statistics of a node and its parts. peercache.NodeStats documents them.
type Stats struct {
	Peers, RingVersion               int64
	RingDigest                       uint64
	Breakers, Strangers, FailedPeers int64

	Requests      transport.Stats
	Invalidations invalidation.Stats
	Caches        engine.NodeStats
	Handoff       handoff.Stats
	Gossip        membership.Stats // zero without gossip
}

// Stats returns the current statistics.
func (n *Node) Stats() Stats {
	r := n.current.load()
	s := Stats{
		Peers: int64(len(n.Owners())), RingVersion: int64(r.Version), RingDigest: r.Digest(),
		Breakers: int64(len(n.senders.transport().Avoided())), Strangers: n.handshake.strangerCount(),
		Requests: n.senders.stats(), Invalidations: n.invalidations.Stats(), Caches: n.caches.Stats(), Handoff: n.caches.Mover().Stats(),
		Gossip: n.discovery.source().Stats(), FailedPeers: int64(len(failedPeers(n.peers.View(), r.Stage))),
	}
	return s
}
