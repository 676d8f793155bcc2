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

	"golang.org/x/sync/semaphore"

	"github.com/peercache/peercache/internal/address"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/lifecycle"
	"github.com/peercache/peercache/internal/membership"
	"github.com/peercache/peercache/internal/report"
	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/transport"
)

// A Peer describes one node of a cluster. [Node.Peers] returns the current ones, and [Node.SetPeers] takes a list.
type Peer struct {
	URL    string // the URL at which other nodes reach it, which also identifies it
	Zone   string // its rack or availability zone, as in NodeOptions.Zone; may be ""
	Weight int    // its share of the keys relative to other nodes, 1 to 100; 0 means 1
}

// A Node connects the caches of this process with those of the other processes of a service. A process normally has one
// node, which all its caches share:
//
//	node, err := peercache.NewNode("http://:7070", &peercache.NodeOptions{Secret: secret, Serve: true})
//	if err != nil {
//		return err
//	}
//	users := peercache.New("users", loadUser, &peercache.Options{Node: node})
//	go serve(users)
//	return node.Run(ctx, "users.internal:7946") // until ctx ends
//
// [Node.Run] finds the other nodes by gossip. It is [Node.Join] and [Node.Leave] in one call. If your platform already
// knows all processes, call [Node.SetPeers] instead of Join.
//
// With [NodeOptions].Serve, the node runs its own HTTP server for its peers. Otherwise mount [Node.Handler] on yours.
//
// All methods of a Node are safe for concurrent use.
type Node struct {
	opts         NodeOptions
	self         membership.Member
	url          *url.URL // self.URL
	logger       *slog.Logger
	events       *report.Events
	secrets      *transport.Secrets // nil without a secret and TLS
	ownTransport *http.Transport    // nil if the options have one
	memory       *store.Pool        // of all caches; nil without NodeOptions.MaxBytes
	made         int64              // by package clock

	// ctx ends when the node has left. It is the context of work, and so of everything that the node does as a member.
	ctx  context.Context
	work *workGroup

	// The parts of the node. Method connect tells which part uses which.
	current       *currentRing
	stages        *stageOwner
	states        stateReader
	rings         *ringBuilder
	roster        *roster
	discovery     *discovery
	failures      *peerFailures
	handshake     *handshake
	requests      *transport.Transport // the member's; it also serves the requests of peers
	senders       *senders
	invalidations *invalidation.Protocol
	caches        *engine.Caches
	reporter      *reporter

	watch sync.Once     // starts watchStatic
	left  chan struct{} // closed when Leave has finished

	// setting is held while SetPeers binds the URL. A channel and not a mutex: the holder may wait for a name server, and
	// in a synctest bubble no time passes while a goroutine waits for a mutex.
	setting chan struct{}

	mu       sync.Mutex            // guards the fields below
	cutShort func()                // ends the waits of the first Leave; nil before that
	listed   map[AnyCache]struct{} // the caches that are open
}

// NewNode returns a node that its peers reach at rawURL, such as "http://10.0.0.5:7070". opts may be nil. NewNode does
// no I/O: the node contacts others only after [Node.Run], [Node.Join] or [Node.SetPeers].
//
// rawURL is an http or https URL, with an optional port and path. If it has no host, as in "http://:7070", NewNode
// fills in this machine's private address: the environment variable POD_IP, or else the only private address of the
// network interfaces. The URL identifies the node in the cluster. NewNode normalizes it, so that different spellings of
// one URL mean the same node.
//
// NewNode returns an error if the URL is malformed or an option is out of range. It also returns an error if the node
// would be unprotected: its URL or gossip address is not a loopback address, and [NodeOptions] has none of Secret, TLS
// and Insecure.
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
	// Computed now, and not for the first hello: that takes 8 ms, many times as long on a busy
	// machine, and a peer waits 250 ms for a connection.
	membership.Constants()
	if o.Transport == nil {
		n.ownTransport = transport.NewRoundTripper(o.Network.Dial)
		n.opts.Transport = n.ownTransport
	}
	if o.MaxBytes > 0 {
		n.memory = store.NewPool(o.MaxBytes)
	}
	n.connect()
	n.caches.Start()
	return n, nil
}

// connect makes the parts of a new node, and gives each part the others that it uses. The transport, the caches and the
// invalidation protocol call back into parts that use them in turn. Such a part is allocated first and filled in later,
// which is safe because nothing runs before NewNode has returned.
func (n *Node) connect() {
	n.work, n.current, n.roster = newWorkGroup(), newCurrentRing(n.self), newRoster(n.self)
	n.ctx = n.work.Context()
	n.discovery = &discovery{boot: n.self.Boot, current: n.current, roster: n.roster}

	n.handshake, n.failures = new(handshake), new(peerFailures)
	clients := new(clientServer)
	n.requests = transport.New(transport.Config{
		URL:          n.self.URL,
		Server:       n.handshake,
		Secrets:      n.secrets,
		RoundTripper: n.opts.Transport,
		Logger:       n.logger,
		Context:      n.ctx,
		Go:           n.work.Go,
		Refusing:     n.failures.connectionRefused,
		AcceptClient: clients.accept,
	})
	n.senders = &senders{current: n.current, member: sender{n.requests, n.work}, newNonMember: n.newNonMember}

	forCaches := &cluster{url: n.self.URL, logger: n.logger, current: n.current, discovery: n.discovery, senders: n.senders}
	n.caches = engine.NewCaches(forCaches)
	n.invalidations = invalidation.New(&invalidationHost{
		Caches: n.caches, work: n.work, requests: n.requests,
		current: n.current, roster: n.roster, discovery: n.discovery, authenticates: n.secrets != nil,
	}, n.self.URL, n.self.Boot)
	n.states = stateReader{current: n.current, discovery: n.discovery, invalidations: n.invalidations}
	forCaches.invalidations, forCaches.states = n.invalidations, n.states

	n.stages = &stageOwner{current: n.current, work: n.work, senders: n.senders, caches: n.caches, invalidations: n.invalidations}
	n.rings = &ringBuilder{
		self: n.self, logger: n.logger, current: n.current, stages: n.stages, roster: n.roster, discovery: n.discovery,
		senders: n.senders, failures: n.failures, caches: n.caches, invalidations: n.invalidations,
		changes: &memberLog{url: n.self.URL, logger: n.logger, work: n.work, departed: n.discovery.departed},
		ready:   make(chan struct{}),
	}
	*n.failures = peerFailures{
		current: n.current, roster: n.roster, discovery: n.discovery,
		work: n.work, requests: n.requests, mover: n.caches.Mover(), invalidations: n.invalidations,
	}
	*n.handshake = handshake{
		self: n.self, cluster: n.opts.Cluster, authenticates: n.secrets != nil, insecure: n.opts.Insecure, logger: n.logger,
		states: n.states, current: n.current, history: n.rings, roster: n.roster, discovery: n.discovery,
		senders: n.senders, invalidations: n.invalidations, newSession: n.newSession,
	}
	n.reporter = &reporter{
		self: n.self, current: n.current, roster: n.roster, discovery: n.discovery, senders: n.senders, caches: n.caches,
		peers: n.Peers, figures: n.figures, verifierOf: n.verifierOf,
	}
	*clients = clientServer{
		cluster: n.opts.Cluster, servesClients: n.secrets != nil || n.opts.Insecure,
		current: n.current, ready: n.Ready(), peers: n.Peers, expectsOthers: n.expectsOthers,
		caches: n.caches, invalidations: n.invalidations, reports: n.reporter, room: semaphore.NewWeighted(maxBytesOfAllClients),
	}
	n.invalidations.UseJudge(n.failures)
	n.invalidations.WatchIsolation(&cutOffWatch{
		logger: n.logger, work: n.work, current: n.current, roster: n.roster, discovery: n.discovery, members: n.invalidations.Members,
	})
	n.invalidations.WatchSplits(n.mayBeSplit)
}

// Ready returns a channel that is closed once the node is an active member of its cluster. From then on, the other
// members ask it for the keys that it owns, and hand off entries to it when they leave. Use the channel in a readiness
// probe, as the example does.
//
// Members that do not respond delay readiness by 2 seconds at most, and [Node.Join] lists the other delays. SetPeers
// closes the channel at once. The channel stays closed after Leave.
func (n *Node) Ready() <-chan struct{} { return n.rings.whenReady() }

// Peers returns the active members of the cluster, sorted by URL. The list includes this node from the moment it is
// [Node.Ready] until it leaves. Before Join, the list has only this node. After Leave, it is empty.
func (n *Node) Peers() []Peer {
	r := n.current.load()
	if r.Stage.HasGivenUpKeys() || r.Stage == lifecycle.LeftLast {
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

// GossipAddr returns the node's gossip address as host:port, which other nodes can pass to Join as a seed. It returns
// "" before Join, and for a node that uses SetPeers.
func (n *Node) GossipAddr() string {
	g := n.gossiping()
	if g == nil {
		return ""
	}
	return g.Addr()
}

// gossiping returns the node's gossip, nil before Join.
func (n *Node) gossiping() *membership.Gossip { return n.discovery.gossiping() }

// An AnyCache is a [Cache] with any value type. It is for code that handles all caches alike, such as a metrics
// exporter or a status page. For a [Keyed] cache, use [Keyed.Cache].
type AnyCache interface {
	Name() string
	Stats() Stats
	Owner(key string) string
	Remove(ctx context.Context, keys ...string) error
	RemovePrefix(ctx context.Context, prefix string) error
	Clear(ctx context.Context) error
}

// Caches iterates over the node's open caches, in the order of their names.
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
