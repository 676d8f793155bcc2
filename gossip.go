package peercache

import (
	"context"
	"crypto/fips140"
	"errors"
	"fmt"
	"net"

	"github.com/peercache/peercache/internal/address"
	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/membership"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// How a node joins a cluster by gossip. Package membership runs the gossip, and tells the node whom it has found.

// Join starts gossip, and makes the node a member of the cluster. Call [Node.Leave] before the process exits, or use
// [Node.Run], which does both. Without [NodeOptions].Serve, a server with [Node.Handler] must be listening before Join.
//
// seeds are the gossip addresses of other nodes, as host:port. The default port is 7946. A DNS name stands for all its
// addresses, and is resolved again for as long as the node runs.
//
// Normally Join returns within milliseconds: an active member connects to this node's URL to check it, and then all
// members start to send the node requests for its keys. Members that do not respond delay Join by 2 seconds at most. If
// there is no active member yet, the node becomes active at once.
//
// # If the cluster cannot be reached
//
// Join tries each seed once, for 2 seconds in total or until ctx ends. It is not an error if no seed answers: Join logs
// that, returns nil, and the node keeps trying in the background until Leave. So all nodes may start at the same time,
// and the first may start alone.
//
// If no seed answers and some time out, a cluster may exist that this node cannot reach yet. Join still returns nil,
// but [Node.Ready] waits until a seed answers, for 10 seconds at most. Seeds that refuse the connection, and names that
// do not exist, cause no such wait.
//
// If the member that checks this node's URL does not find the node there, Join also returns nil, but the node owns no
// keys and is not Ready. It logs a warning once a minute with what the member found instead, and becomes active when
// that is fixed.
//
// If the node's own host name cannot be resolved yet, Join first waits for that, for 10 seconds at most.
//
// # Errors
//
// Join returns an error only if waiting would not help. After these errors, the node is as it was before the call:
//
//   - A seed is malformed.
//   - Join, SetPeers or Leave was called before.
//   - The node cannot listen at its gossip address or, with Serve, at its URL.
//   - Gossip cannot be protected: the node has TLS but no Secret, or it has a Secret under GODEBUG=fips140=only.
//
// Join also fails if no seed accepts this node, and one of them has a different secret. That includes the case that
// only one of the two sides has a secret. After this error the node has left, and cannot join again.
func (n *Node) Join(ctx context.Context, seeds ...string) error {
	parsed, err := membership.ParseSeeds(seeds)
	if err != nil {
		return err
	}
	if err := n.mayGossip(); err != nil {
		return err
	}
	if err := n.enter(ctx, byGossip); err != nil {
		return err
	}
	n.invalidations.Start()
	if err := n.gossiping().Enter(ctx, parsed); err != nil {
		ended, cancel := context.WithCancel(ctx)
		cancel()
		_ = n.Leave(ended) // at once; the caller gets the reason
		return err
	}
	if n.current.stage().HasBegunToLeave() { // Leave was called meanwhile
		return engine.ErrLeft
	}
	return nil
}

// Run joins the cluster, waits until ctx ends, and then leaves within [NodeOptions].LeaveTimeout. It is [Node.Join] and
// [Node.Leave] in one call, for the main function of a service or for an errgroup.
//
// With NodeOptions.Serve, Run is all that the node needs. Otherwise start the server with [Node.Handler] before Run,
// because peers connect to it. Call http.Server.Shutdown only after Run has returned, because the node answers peers
// while it leaves.
//
// Run returns nil after the node has left in an orderly way, even if ctx ended while the node was still joining. If
// Join fails, Run returns that error at once. If leaving takes longer than LeaveTimeout, Run returns
// context.DeadlineExceeded. If another goroutine calls Leave, Run returns nil when the node has left. If the node had
// left before Run was called, Run returns an error.
func (n *Node) Run(ctx context.Context, seeds ...string) error {
	select {
	case <-n.left:
		return engine.ErrLeft // long ago; if Leave is called meanwhile, this is an orderly end
	default:
	}
	switch err := n.Join(ctx, seeds...); {
	case err == nil, errors.Is(err, engine.ErrLeft), ctx.Err() != nil && errors.Is(err, ctx.Err()):
	default:
		return err
	}
	select {
	case <-ctx.Done():
	case <-n.left:
		return nil
	}
	leaving, cancel := context.WithTimeout(context.WithoutCancel(ctx), n.opts.LeaveTimeout)
	defer cancel()
	return n.Leave(leaving)
}

// mayGossip returns an error if gossip cannot be protected, or has no port of its own. NewNode cannot tell: SetPeers needs no gossip.
func (n *Node) mayGossip() error {
	host, port, _ := net.SplitHostPort(n.opts.Gossip)
	hasKey := len(n.secrets.GossipKeys()) > 0
	switch {
	case n.opts.Serve && port == servedPort(n.url) && (host == n.url.Hostname() || isWildcard(host)):
		return fmt.Errorf("peercache: the node's URL %s and its gossip at %s have the same port: give the URL another one, "+
			"or set NodeOptions.Gossip", n.self.URL, n.opts.Gossip)
	case hasKey && fips140.Enforced():
		return errors.New("peercache: GODEBUG=fips140=only forbids the encryption of gossip, which picks its own nonces: " +
			"use fips140=on, or call SetPeers instead of Join")
	case !hasKey && !n.opts.Insecure && !n.opts.gossipsOnLoopback():
		return fmt.Errorf("peercache: gossip at %s can be reached by strangers, and NodeOptions.TLS does not protect it: "+
			"set NodeOptions.Secret too, or call SetPeers instead of Join", n.opts.Gossip)
	}
	return nil
}

func (n *Node) startGossip(ctx context.Context) (*membership.Gossip, error) {
	host, port, _ := n.opts.advertised() // NewNode has checked it
	return membership.New(ctx, membership.Config{
		Cluster: n.opts.Cluster,
		Bind:    n.opts.Gossip,
		Self:    n.self,
		Keys:    n.secrets.GossipKeys(),
		Network: (*membership.Network)(n.opts.Network),
		Logger:  n.logger,
		Host: &gossipHost{
			stages: n.stages, rings: n.rings, discovery: n.discovery, failures: n.failures,
			handshake: n.handshake, requests: n.requests, invalidations: n.invalidations,
		},

		AdvertiseHost: host,
		AdvertisePort: port,
	})
}

// A gossipHost is a node as package membership sees it. It implements [membership.Host].
type gossipHost struct {
	stages        *stageOwner
	rings         *ringBuilder
	discovery     *discovery
	failures      *peerFailures
	handshake     *handshake
	requests      *transport.Transport // of the member
	invalidations *invalidation.Protocol
}

func (h *gossipHost) Install(members []membership.Member) { h.rings.install(members) }
func (h *gossipHost) Meet(urls []string)                  { h.rings.meet(urls) }
func (h *gossipHost) Judged(url string)                   { h.failures.verdictChanged(url) }
func (h *gossipHost) Refused(from string)                 { h.handshake.Refused(from) }
func (h *gossipHost) UnlessLeaving(f func()) bool         { return h.stages.unlessLeaving(f) }

func (h *gossipHost) Learn(peer string) {
	if peer == "" {
		h.invalidations.BootstrapAlone()
		return
	}
	_ = h.invalidations.CatchUp(peer) // if it fails, the protocol repeats it in the background
}

func (h *gossipHost) Probe(ctx context.Context, url string, as membership.State) (boot uint64, err error) {
	hello := h.handshake.Hello()
	hello.State, hello.Token = wire.State(as), h.handshake.Token(url)
	boot, status, text, err := h.requests.Probe(ctx, url, hello)
	switch {
	case err == nil:
		err = wire.StatusError(status, text)
	case as == membership.Joining && transport.IsStranger(err):
		err = wire.StatusError(wire.Status_UNREACHABLE, err.Error()) // the two processes share gossip, but the peer refuses all requests
	}
	return boot, err
}

func (h *gossipHost) Announce(ctx context.Context, url string, s membership.State) error {
	_, err := h.requests.Call(ctx, url, &wire.Request{Op: &wire.Request_Announce{Announce: &wire.Announce{State: wire.State(s)}}})
	if refused, ok := errors.AsType[*wire.RefusedError](err); ok && refused.Status == wire.Status_DRAINING && h.discovery.isMember(url, refused.Boot) {
		return nil // the peer has left too
	}
	if s <= membership.Active && address.Refused(err) {
		return nil // the peer is dead, and has no ring to update
	}
	return err
}
