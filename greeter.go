package peercache

import (
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/membership"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// A greeter is a node as package transport sees it: it says hello, and decides which peers are let in. It implements
// [transport.Server].
type greeter struct {
	node        *Node
	reached     atomic.Bool // a peer has said hello at this node's URL
	strangers   atomic.Int64
	strangerLog clock.Limiter
}

func (g *greeter) Hello() *wire.Hello {
	n := g.node
	hello := &wire.Hello{
		Protocol:  wire.Protocol,
		Cluster:   n.opts.Cluster,
		Url:       n.self.URL,
		Boot:      n.self.Boot,
		Constants: membership.Constants(),
	}
	if n.client.Load() != nil {
		hello.State = wire.State_LEAVING
	}
	return hello
}

func (g *greeter) Accept(peer *wire.Hello) (transport.Session, wire.Status, string) {
	n := g.node
	switch {
	case peer.GetProtocol() != wire.Protocol:
		return nil, wire.Status_WRONG_VERSION, fmt.Sprintf("this node speaks version %d of the protocol, not %d", wire.Protocol, peer.GetProtocol())
	case peer.GetCluster() != n.opts.Cluster:
		g.Refused(wire.Clip(peer.GetUrl()))
		return nil, wire.Status_WRONG_CLUSTER, fmt.Sprintf("this node is in cluster %q, not %q", n.opts.Cluster, peer.GetCluster())
	case peer.GetConstants() != membership.Constants():
		return nil, wire.Status_WRONG_VERSION, "the constants of the protocol differ: run the same version of peercache on all nodes"
	case g.yieldsURL() || !g.acceptsToken(peer.GetToken()):
		// A wrong token shows no stranger: it may be that of an earlier process with this URL.
		if n.secrets == nil && peer.GetToken() == 0 && n.rings.wasActive.Load() && !n.roster.alive(peer.GetBoot()) {
			g.Refused(wire.Clip(peer.GetUrl()))
		}
		return nil, wire.Status_BUSY, "the hello is not for this process: connect again"
	case n.ctx.Err() != nil:
		return nil, wire.Status_DRAINING, "this node has left"
	}
	if peer.GetBoot() != n.self.Boot && !g.reached.Load() {
		g.reached.Store(true)
	}
	return &session{engine.NewSession(n.caches, peer), n, peer}, wire.Status_OK, ""
}

// yieldsURL reports whether this process is a client, and another one listens at its URL: if both share a
// socket, a connection can arrive at either.
func (g *greeter) yieldsURL() bool {
	n := g.node
	gossip := n.gossiping()
	return gossip != nil && n.client.Load() != nil && gossip.SharesURL()
}

// acceptsToken reports whether a peer may send requests that says hello with this token. Only gossip tells
// the token. So without a secret, it shows that the peer can reach this node's gossip: a stranger cannot,
// even if a reverse proxy makes the node's URL public. With a secret, the token only shows which process
// the peer means. That matters while this process is a client: another one may share its socket and count, and
// one that has left gossip does not hear of it (TestLeaverDoesNotAcknowledgeForSuccessor).
func (g *greeter) acceptsToken(token uint64) bool {
	n := g.node
	switch {
	case token == n.self.Token:
		return true
	case token == 0 && n.ctx.Err() != nil: // a process that has left only says so, also to peers that never knew it
		return true
	case n.secrets == nil && (n.gossiping() != nil || !n.opts.Insecure):
		return false
	default:
		return token == 0 || n.rings.installed.Load() && n.client.Load() == nil
	}
}

func (g *greeter) HorizonVersion() uint64 { return g.node.invalidations.HorizonVersion() }

func (g *greeter) Horizon(since uint64) (*wire.VersionVector, uint64) {
	return g.node.invalidations.Horizon(since)
}

func (g *greeter) IsMember(url string) bool {
	return slices.Contains(g.node.invalidations.Members(), url)
}

func (g *greeter) Token(url string) uint64 {
	if gossip := g.node.gossiping(); gossip != nil && g.node.ctx.Err() == nil {
		if token := gossip.Token(url); token != 0 {
			return token
		}
	}
	return g.node.roster.token(url)
}

// Refused counts a packet, a connection or a request that was refused because it came from outside
// the cluster. Once a minute it logs the last address, on a goroutine of its own: a logger may block.
func (g *greeter) Refused(from string) {
	total := g.strangers.Add(1)
	if g.strangerLog.Allow() {
		g.node.background(func() {
			g.node.logger.Warn("peercache: refused strangers: if they are members, set the same NodeOptions.Cluster, Secret and TLS everywhere; "+
				"if another service has had this address, change nothing",
				"last", from, "n", total)
		})
	}
}
