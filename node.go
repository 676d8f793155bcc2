package peercache

import (
	"cmp"
	"context"
	cryptorand "crypto/rand"
	"encoding/binary"
	"iter"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/peercache/peercache/internal/address"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/membership"
	"github.com/peercache/peercache/internal/report"
	"github.com/peercache/peercache/internal/ring"
	"github.com/peercache/peercache/internal/transport"
)

// A Peer is a node of the cluster as the cluster sees it.
type Peer struct {
	URL    string // where its peers reach it, and its identity
	Zone   string // where it stands, "" if that does not matter
	Weight int    // its share of the keys relative to others, 1 to 100; 0 means 1
}

// A Node is this process's place in a cluster. Make one with [NewNode], and create the caches that use it.
// Then call [Node.Run], or [Node.Join] and [Node.Leave], or tell it its peers with [Node.SetPeers].
// With [NodeOptions.Serve] it listens for its peers itself; otherwise mount its [Node.Handler] on a server.
// All its methods are safe for concurrent use.
type Node struct {
	opts    NodeOptions
	self    membership.Member
	url     *url.URL // self.URL
	logger  *slog.Logger
	events  *report.Events
	secrets *transport.Secrets // nil without a secret and TLS
	ready   chan struct{}      // closed once the node is active in the ring
	made    int64              // by package clock

	// ctx ends when the node has left. It is the context of everything that the node does by
	// itself, and every request to a peer ends with it.
	ctx context.Context
	end context.CancelCauseFunc

	caches        *engine.Caches
	rings         *rings
	roster        *roster
	greeter       *greeter
	invalidations *invalidation.Protocol
	requests      *transport.Transport   // see sender
	ownTransport  *http.Transport        // nil if the options have one
	client        atomic.Pointer[client] // nil while the node is a member
	asClient      atomic.Pointer[client] // the same, but it stays when the node becomes a member

	watch sync.Once // starts watchStatic

	// setting is held while SetPeers binds the URL. A channel and not a mutex: the holder may wait for a name server, and
	// in a synctest bubble no time passes while a goroutine waits for a mutex.
	setting chan struct{}

	mu       sync.Mutex // guards the fields below
	phase    phase
	left     chan struct{} // closed when Leave has finished
	cutShort func()        // ends the waits of a running Leave
	gossip   *membership.Gossip
	listed   map[AnyCache]struct{} // the caches that are open
	work     sync.WaitGroup        // goroutines that asMember started
}

// A phase is where a node stands in its own view.
type phase uint8

const (
	phaseIdle    phase = iota // made
	phaseJoined               // Join was called
	phaseStatic               // SetPeers was called
	phaseLeaving              // Leave was called
	phaseLeft                 // Leave has finished
)

// NewNode returns a node whose peers reach it at rawURL, an http or https URL with a host and
// optionally a port and a path. The URL is the node's identity. It is normalized, so that all
// spellings of an address are one node. "http://:8080" stands for this machine's private address:
// the environment's POD_IP or else the only private address of its interfaces. NewNode does no I/O.
//
// It returns an error if the URL is malformed or an option is out of range. It also does if the URL or
// gossip has an address other than loopback, and [NodeOptions] has neither Secret, TLS nor Insecure.
func NewNode(rawURL string, opts *NodeOptions) (*Node, error) {
	u, err := address.Own(rawURL)
	if err != nil {
		return nil, err
	}
	o, secrets, err := opts.withDefaults(u)
	if err != nil {
		return nil, err
	}
	n := &Node{
		opts:    o,
		self:    membership.Member{URL: u.String(), Zone: o.Zone, Weight: o.Weight, Boot: rand.Uint64(), State: membership.Joining},
		url:     u,
		events:  new(report.Events),
		secrets: secrets,
		ready:   make(chan struct{}),
		made:    clock.Now(),
		setting: make(chan struct{}, 1),
		left:    make(chan struct{}),
		listed:  make(map[AnyCache]struct{}),
	}
	n.logger = slog.New(n.events.Handler(o.Logger.Handler()))
	if err := n.self.Validate(); err != nil {
		return nil, err
	}
	var token [8]byte
	_, _ = cryptorand.Read(token[:]) // never fails
	n.self.Token = binary.NativeEndian.Uint64(token[:])
	n.roster, n.rings, n.greeter = newRoster(n.self), newRings(n), &greeter{node: n}
	n.caches = engine.NewCaches(&cluster{node: n})
	// Computed now, and not for the first hello: that takes 8 ms, many times as long on a busy
	// machine, and a peer waits 250 ms for a connection.
	membership.Constants()
	n.ctx, n.end = context.WithCancelCause(context.Background())
	if o.Transport == nil {
		n.ownTransport = transport.NewRoundTripper(o.Network.Dial)
		n.opts.Transport = n.ownTransport
	}
	n.requests = transport.New(transport.Config{
		URL:          n.self.URL,
		Server:       n.greeter,
		Secrets:      secrets,
		RoundTripper: n.opts.Transport,
		Logger:       n.logger,
		Context:      n.ctx,
		Go:           n.asMember,
		Refusing:     verdicts{n}.refused,
	})
	n.invalidations = invalidation.New(environment{n.caches, n}, n.self.URL, n.self.Boot)
	n.invalidations.UseJudge(verdicts{n})
	n.invalidations.WatchIsolation(surroundings{n})
	n.invalidations.WatchSplits(n.mayBeSplit)
	return n, nil
}

// Ready returns a channel that is closed once the members have this node in their rings: they ask it for its
// keys, and hand off entries to it when they leave. Members that do not answer delay that by 2 seconds at most.
// SetPeers closes the channel at once. It stays closed after Leave. The example is a handler for readiness probes.
func (n *Node) Ready() <-chan struct{} { return n.ready }

// Peers returns the active members of the cluster sorted by URL. This node is among them from when
// it is [Node.Ready] until it leaves. Before Join they are this node alone, after Leave there are
// none.
func (n *Node) Peers() []Peer {
	r := n.view()
	if r.Left || r.Client && !n.isJoined() {
		return nil
	}
	var peers []Peer
	for _, node := range r.Table.Nodes() {
		peers = append(peers, Peer{URL: node.ID, Zone: node.Zone, Weight: node.Weight})
	}
	return peers
}

// Self returns this node as its peers see it.
func (n *Node) Self() Peer {
	return Peer{URL: n.self.URL, Zone: n.self.Zone, Weight: n.self.Weight}
}

// Cluster returns the name of the cluster, as in NodeOptions.
func (n *Node) Cluster() string { return n.opts.Cluster }

// GossipAddr returns the host:port that other nodes pass to Join, "" before Join.
func (n *Node) GossipAddr() string {
	g := n.gossiping()
	if g == nil {
		return ""
	}
	return g.Addr()
}

// gossiping returns the node's gossip, nil before Join.
func (n *Node) gossiping() *membership.Gossip {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.gossip
}

func (n *Node) isJoined() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.phase == phaseJoined
}

// An AnyCache is a [Cache] of any type, for exporters, status pages and tools.
type AnyCache interface {
	Name() string
	Stats() Stats
	Owner(key string) string
	Remove(ctx context.Context, keys ...string) error
	RemovePrefix(ctx context.Context, prefix string) error
	Clear(ctx context.Context) error
}

// Caches iterates over the node's caches in the order of their names.
func (n *Node) Caches() iter.Seq[AnyCache] {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Values(slices.SortedFunc(maps.Keys(n.listed), func(a, b AnyCache) int { return cmp.Compare(a.Name(), b.Name()) }))
}

func (n *Node) list(c AnyCache) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.listed[c] = struct{}{}
}

func (n *Node) unlist(c AnyCache) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.listed, c)
}

// view returns the current view of the cluster.
func (n *Node) view() *ring.Ring { return n.rings.current.Load() }

// sender returns the transport for requests to peers.
func (n *Node) sender() *transport.Transport {
	if c := n.client.Load(); c != nil {
		return c.requests
	}
	return n.requests
}

// background is asMember, but for a client the goroutine belongs to that.
func (n *Node) background(f func()) bool {
	if c := n.client.Load(); c != nil {
		return c.Go(f)
	}
	return n.asMember(f)
}

// asMember runs f on a goroutine that Leave waits for. It returns false, and does not run f, if the node
// has left.
func (n *Node) asMember(f func()) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.phase == phaseLeft {
		return false
	}
	n.work.Go(f)
	return true
}
