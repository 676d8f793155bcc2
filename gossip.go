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

// Join starts gossip and enters the cluster. Seeds are the gossip addresses of other nodes, as
// host:port; the default port is 7946. A DNS name stands for all its addresses, and is looked up
// again for as long as the node runs.
//
// Join tries each seed once, for 2 seconds in all or until ctx ends. It is not an error if none
// answers: Join logs that and goes on trying in the background until Leave. So all nodes may
// start at the same time, and the first may start alone. If the node's own host name is not known
// yet, Join waits for it first, for 10 seconds at most.
//
// If seeds time out and none answers, a cluster may be there that the network does not let this node reach
// yet. Join returns all the same, but [Node.Ready] waits until a seed answers, for 10 seconds at most.
// Seeds that refuse the connection, and names that do not exist, hold nothing up.
//
// Join returns an error where waiting would not help: a malformed seed, a second Join, a Join after
// SetPeers or Leave, a gossip address that cannot be bound, a URL at which [NodeOptions.Serve] cannot listen,
// or gossip that cannot be protected: with TLS and no Secret, and with a Secret under GODEBUG=fips140=only.
// These errors leave the node as it was. It is also an error if no seed lets this node in and one of them has
// another secret, or has none while this node has one, or the reverse. The node has left then.
//
// The node enters the ring when an active member has connected to its URL and found it there, which
// takes milliseconds; if there is no such member, at once. So without Serve, a server with the node's
// [Node.Handler] must listen before Join. Join returns when the members have the node in their rings too;
// silent ones delay that by 2 seconds at most. If the member does not find the node, Join still returns
// nil. A warning once a minute says what the member found instead, and the node enters the ring
// when that is fixed. [Node.Ready] tells when.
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

// Run joins the cluster, waits until ctx ends, and leaves within [NodeOptions.LeaveTimeout]. It is [Node.Join] and
// [Node.Leave] in one call, for the main function of a service or for an errgroup.
//
// With [NodeOptions.Serve], Run is all that the node needs. Otherwise start the server with the node's
// [Node.Handler] before Run, because peers connect to it. Then call http.Server.Shutdown after Run has
// returned, because the node answers peers while it leaves.
//
// Run returns nil after an orderly end, also if ctx ends while the node joins. If Join fails, Run returns
// its error at once, and if the leave is not complete in time, context.DeadlineExceeded. If Leave
// is called meanwhile, Run returns nil when the node has left.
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
