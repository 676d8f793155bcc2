package peercache

import (
	"context"
	cryptorand "crypto/rand"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/internal/address"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/membership"
	"github.com/peercache/peercache/internal/report"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

const defaultCluster = "peercache"

// A Peer is a node of the cluster as the cluster sees it.
type Peer struct {
	URL    string // where its peers reach it, and its identity
	Zone   string // where it stands, "" if that does not matter
	Weight int    // its share of the keys relative to others, 1 to 100; 0 means 1
}

// NodeOptions configures a node. A nil *NodeOptions and the zero value of each field mean the
// defaults. NewNode copies it.
type NodeOptions struct {
	// Cluster is the name of the cluster: only nodes with the same name talk to each other. Default
	// "peercache". Give each service a name of its own if the services can reach each other.
	// Otherwise their clusters and caches merge when one service gets an address that the other
	// had.
	Cluster string

	// Secret encrypts and authenticates gossip and the requests between peers: only nodes that have
	// it are let in. It has at least 16 bytes, which must be random: anyone who sees the traffic
	// can try passwords. NewNode refuses secrets that repeat a few bytes. All nodes need the same.
	// Default none.
	Secret []byte

	// AlternateSecret is accepted besides Secret. A cluster changes its secret without interruption
	// in three rollouts: {old, new}, {new, old}, {new}.
	AlternateSecret []byte

	// TLS authenticates and encrypts the requests between peers by certificates of your own, in
	// place of the Secret. NewNode copies it, and returns an error if it would accept every peer.
	// Default none.
	//
	// TLS runs inside the connections that the handler upgrades, so it works on any port, with http
	// and https URLs. Each node is both client and server. Its certificate must allow both uses, and
	// comes from Certificates, or from both GetCertificate and GetClientCertificate.
	//
	// A node lets in every process with a valid certificate, also those of other services that use
	// the same authority. ClientCAs verifies clients, or RootCAs if that is nil. The certificate of a
	// server must also be valid for the host of its URL, or for ServerName if that is set. To decide
	// yourself, as SPIFFE needs, set VerifyConnection, InsecureSkipVerify, and ClientAuth to
	// tls.RequireAnyClientCert. The version is TLS 1.3 unless MinVersion or MaxVersion is set.
	//
	// Certificates are checked when a connection is made. After a certificate has been replaced or has
	// expired, existing connections may stay open until one of the two nodes leaves.
	//
	// Join needs a Secret too, which then protects gossip only. SetPeers needs none. To add TLS to a
	// running cluster with a Secret, roll out twice: first with ClientAuth
	// tls.VerifyClientCertIfGiven, which also accepts peers that have the Secret and no TLS, and then
	// without it.
	TLS *tls.Config

	// Insecure allows addresses other than loopback, and SetPeers, without a Secret or TLS. Gossip
	// without a Secret, and requests without either, are then neither encrypted nor authenticated:
	// something else, such as a firewall, must keep strangers away from both ports.
	Insecure bool

	// Gossip is the host:port to bind for gossip, TCP and UDP. Default the host of the node's URL
	// and port 7946. Port 0 picks a free one, which GossipAddr returns.
	Gossip string

	// Zone is where the node stands, such as a rack or an availability zone. The owners of a key
	// are taken from different zones first.
	Zone string

	// Weight is the node's share of the keys relative to others, 1 to 100. Default 1.
	Weight int

	// Transport carries requests to peers. Default HTTP/1.1 with connections of its own through
	// Network, without a proxy. It must neither follow redirects nor hold back parts of a response.
	// If the body of an upgraded connection can be written to, as http.Transport's can, all
	// requests to a peer share that connection. With other transports, and with HTTP/2, each request
	// is a POST, which peers with a Secret or TLS refuse. A warning says so.
	Transport http.RoundTripper

	// Network makes the node's connections. Default the operating system's.
	Network *Network

	// Tracer follows Gets that memory does not answer, across nodes. Hits are not traced, and cost no more.
	// Default none.
	Tracer Tracer

	// Logger gets the node's log. Default slog.Default(). Get returns errors and logs them at most
	// at level Debug. The exceptions are panics of loaders and, once a minute for each kind, faults
	// that only people can fix, such as a peer with another secret or codec. Warnings about the set-up,
	// such as a handler that peers do not reach, name the cure. Level Info has the members that join,
	// leave, fail or come back.
	Logger *slog.Logger
}

// A Network makes a node's connections: a VPN in user space, or the memory of a test. Every address
// passed to it is an IP address with a port; names are resolved before. All three functions must be
// set and be safe for concurrent use.
type Network struct {
	// Dial connects to addr; network is "tcp". It must return soon after ctx ends.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)

	// Listen accepts connections for gossip; network is "tcp". Port 0 picks a free port, which the
	// listener's Addr returns.
	Listen func(network, addr string) (net.Listener, error)

	// ListenPacket sends and receives the packets of gossip; network is "udp".
	ListenPacket func(network, addr string) (net.PacketConn, error)
}

// A Node is this process's place in a cluster. Make one with [NewNode], mount its [Node.Handler],
// and create the caches that use it. Then call [Node.Run], or [Node.Join] and [Node.Leave], or tell it
// its peers with [Node.SetPeers]. All its methods are safe for concurrent use.
type Node struct {
	opts    NodeOptions
	self    membership.Member
	path    string // of the URL
	logger  *slog.Logger
	events  *report.Events
	secrets *transport.Secrets // nil without a secret and TLS
	ready   chan struct{}      // closed once the node is active in the ring
	made    int64              // by package clock

	// ctx ends when the node has left. It is the context of everything that the node does by
	// itself, and every request to a peer ends with it.
	ctx context.Context
	end context.CancelCauseFunc

	requests      *transport.Transport   // see sender
	client        atomic.Pointer[client] // nil while the node is a member
	asClient      atomic.Pointer[client] // the same, but it stays when the node becomes a member
	ownTransport  *http.Transport        // nil if the options have one
	invalidations *invalidation.Protocol
	moves         *rebalancer
	current       atomic.Pointer[ring]

	changes          memberLog
	failovers, skips atomic.Int64
	waiting          atomic.Int64 // requests of peers that wait for loads or for the fence
	refusals         atomic.Int64 // see countStranger
	refusalLog       clock.Limiter

	reached   atomic.Bool // a peer has said hello at this node's URL
	used      sync.Once   // see expectJoin
	installed atomic.Bool // the node has learned its peers
	wasActive atomic.Bool // this node has been active in the ring

	watch sync.Once // starts watchStatic

	building sync.Mutex            // held while a ring is built and swapped in
	members  []membership.Member   // of the last ring; guarded by building
	boots    map[string]uint64     // of the members, by URL; 0 if SetPeers named them; guarded by building
	tokens   map[string]uint64     // of members and former members, by URL; guarded by building
	removed  membership.Departures // nodes that SetPeers has removed; guarded by building

	mu       sync.Mutex // guards the fields below
	phase    phase
	left     chan struct{} // closed when Leave has finished
	cutShort func()        // ends the waits of a running Leave
	gossip   *membership.Gossip
	caches   map[string]*engine
	tells    bool           // a cache has an OnInvalidate
	work     sync.WaitGroup // goroutines that background started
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
	var o NodeOptions
	if opts != nil {
		o = *opts
	}
	u, err := address.Own(rawURL)
	if err != nil {
		return nil, err
	}
	if o.Cluster == "" {
		o.Cluster = defaultCluster
	}
	if !validName.MatchString(o.Cluster) {
		return nil, fmt.Errorf("peercache: NodeOptions.Cluster %q is not 1 to 64 of A-Z a-z 0-9 . _ -", o.Cluster)
	}
	if o.Weight == 0 {
		o.Weight = 1
	}
	if o.Gossip == "" {
		o.Gossip = net.JoinHostPort(u.Hostname(), membership.DefaultPort)
	}
	gossipHost, gossipPort, err := net.SplitHostPort(o.Gossip)
	if err == nil {
		_, err = strconv.ParseUint(gossipPort, 10, 16)
	}
	if err != nil {
		return nil, fmt.Errorf("peercache: NodeOptions.Gossip %q is not a host:port: %w", o.Gossip, err)
	}
	secrets, err := transport.NewSecrets(o.Secret, o.AlternateSecret, o.Cluster, u.String())
	if err != nil {
		return nil, err
	}
	if o.TLS != nil {
		if secrets, err = secrets.WithCertificates(o.TLS); err != nil {
			return nil, err
		}
	}
	o.Secret, o.AlternateSecret, o.TLS = nil, nil, nil
	if secrets == nil && !o.Insecure && !(address.IsLoopback(u.Hostname()) && address.IsLoopback(gossipHost)) {
		return nil, fmt.Errorf("peercache: %s with gossip at %s can be reached by strangers: set NodeOptions.Secret or NodeOptions.TLS, "+
			"or NodeOptions.Insecure if a firewall or the like keeps them out, or use a loopback address such as 127.0.0.1 for both", u, o.Gossip)
	}
	if o.Network == nil {
		o.Network = (*Network)(membership.SystemNetwork())
	} else if o.Network.Dial == nil || o.Network.Listen == nil || o.Network.ListenPacket == nil {
		return nil, errors.New("peercache: NodeOptions.Network needs Dial, Listen and ListenPacket")
	}
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	n := &Node{
		opts:    o,
		self:    membership.Member{URL: u.String(), Zone: o.Zone, Weight: o.Weight, Boot: rand.Uint64(), State: membership.Joining},
		path:    u.Path,
		events:  new(report.Events),
		secrets: secrets,
		ready:   make(chan struct{}),
		made:    clock.Now(),
		left:    make(chan struct{}),
		caches:  make(map[string]*engine),
	}
	n.logger = slog.New(n.events.Handler(o.Logger.Handler()))
	if err := n.self.Validate(); err != nil {
		return nil, err
	}
	var token [8]byte
	_, _ = cryptorand.Read(token[:]) // never fails
	n.self.Token = binary.NativeEndian.Uint64(token[:])
	n.tokens = map[string]uint64{n.self.URL: n.self.Token} // others may name this node after it has left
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
		Server:       (*inside)(n),
		Secrets:      secrets,
		RoundTripper: n.opts.Transport,
		Logger:       n.logger,
		Context:      n.ctx,
		Go:           n.asMember,
		Dead:         func(peer string) { n.asMember(func() { n.moves.rescue(peer) }) },
	})
	n.invalidations = invalidation.New((*inside)(n), n.self.URL, n.self.Boot)
	n.moves = newRebalancer(n, n.engines)
	n.current.Store(newRing(nil, n.self, nil, 0))
	return n, nil
}

// Ready returns a channel that is closed once this node is active in the ring: it owns keys, and
// its peers ask it for them. It stays closed after Leave. The example is a handler for readiness probes.
func (n *Node) Ready() <-chan struct{} { return n.ready }

// Peers returns the active members of the cluster sorted by URL. This node is among them from when
// it is [Node.Ready] until it leaves. Before Join they are this node alone, after Leave there are
// none.
func (n *Node) Peers() []Peer {
	r := n.view()
	if r.left || r.client && !n.isJoined() {
		return nil
	}
	var peers []Peer
	for _, node := range r.table.Nodes() {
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
	var all []AnyCache
	for _, name := range slices.Sorted(maps.Keys(n.caches)) {
		all = append(all, n.caches[name].public)
	}
	return slices.Values(all)
}

// register makes a cache available to peers under its name. It returns false if the name is taken.
func (n *Node) register(e *engine, public AnyCache) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.caches[e.name] != nil {
		return false
	}
	e.applyRecent() // under the mutex: a later invalidation finds the cache, and no push finds it without them
	e.public = public
	n.caches[e.name] = e
	n.tells = n.tells || e.opts.OnInvalidate != nil
	return true
}

// tellsOfInvalidations reports whether the user's code runs for each invalidation.
func (n *Node) tellsOfInvalidations() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.tells
}

// joinExpected is how long after its first use a node should have peers (arbitrary: an orderly start takes
// less).
const joinExpected = 8 * time.Second

// expectJoin warns if the node still has no peers some time after the first load or change. n may be nil.
func (n *Node) expectJoin() {
	if n == nil {
		return
	}
	n.used.Do(func() {
		time.AfterFunc(joinExpected, func() {
			n.mu.Lock()
			idle := n.phase == phaseIdle
			n.mu.Unlock()
			if idle {
				n.logger.Warn("peercache: the caches are used, and the node has not joined: it shares nothing with other processes: "+
					"call Node.Join or Node.SetPeers, and check the error", "url", n.self.URL)
			}
		})
	})
}

func (n *Node) unregister(e *engine) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.caches[e.name] == e {
		delete(n.caches, e.name)
	}
}

func (n *Node) cache(name string) *engine {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.caches[name]
}

// engines returns all caches, with their guests.
func (n *Node) engines() (all []*engine) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, e := range n.caches {
		all = append(append(all, e), e.guests.all()...)
	}
	return all
}

// sender returns the transport for requests to peers.
func (n *Node) sender() *transport.Transport {
	if c := n.client.Load(); c != nil {
		return c.requests
	}
	return n.requests
}

// The node as its caches see it: see cluster.

func (n *Node) view() *ring                         { return n.current.Load() }
func (n *Node) views() *atomic.Pointer[ring]        { return &n.current }
func (n *Node) protocol() *invalidation.Protocol    { return n.invalidations }
func (n *Node) mover() *rebalancer                  { return n.moves }
func (n *Node) log() *slog.Logger                   { return n.logger }
func (n *Node) ask(peer string, q *transport.Query) { n.sender().Ask(peer, q) }
func (n *Node) admit(peer string) bool              { return n.sender().Admit(peer) }
func (n *Node) healthy(peer string) bool            { return n.sender().Healthy(peer) }
func (n *Node) roundTrip(peer string) time.Duration { return n.sender().RoundTrip(peer) }
func (n *Node) pending(peer string) int32           { return n.sender().Pending(peer) }

func (n *Node) call(ctx context.Context, peer string, req *wire.Request) (*wire.Response, error) {
	return n.sender().Call(ctx, peer, req)
}

func (n *Node) lifetime() context.Context {
	if c := n.client.Load(); c != nil {
		return c.ctx
	}
	return n.ctx
}

func (n *Node) countFailover(asked bool, keys int) {
	if asked {
		n.failovers.Add(int64(keys))
		return
	}
	n.skips.Add(int64(keys))
}

// countStranger counts a packet, a connection or a request that was refused because it came from outside
// the cluster. Once a minute it logs the last address, on a goroutine of its own: a logger may block.
func (n *Node) countStranger(from string) {
	total := n.refusals.Add(1)
	if n.refusalLog.Allow() {
		n.background(func() {
			n.logger.Warn("peercache: refused strangers: if they are members, set the same NodeOptions.Cluster, Secret and TLS everywhere",
				"last", from, "n", total)
		})
	}
}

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

// An inside is a Node as the internal packages see it. Its methods implement their interfaces, and
// so are not among the exported methods of Node.
type inside Node

// The methods of invalidation.Environment.

func (i *inside) Apply(inv *invalidation.Invalidation) {
	if e := (*Node)(i).cache(inv.Cache); e != nil {
		e.store.apply(inv)
		for _, g := range e.guests.all() {
			g.store.apply(inv)
		}
		e.tell(Invalidation{inv.Keys, inv.Prefix})
	}
}

func (i *inside) DropAll() {
	for _, e := range (*Node)(i).engines() {
		e.store.drop()
		e.tellSoon(Invalidation{}) // the node's locks may be held
	}
}

func (i *inside) ForgetTombstones(before int64) {
	for _, e := range (*Node)(i).engines() {
		e.store.pruneTombstones(before)
		e.dismissGuests(i.Alive)
	}
}

func (i *inside) Call(ctx context.Context, peer string, req *wire.Request) (*wire.Response, error) {
	return i.requests.Call(ctx, peer, req)
}

func (i *inside) Departed(peer string) (at int64, left bool) {
	if g := (*Node)(i).gossiping(); g != nil {
		return g.Departed(peer)
	}
	i.building.Lock()
	defer i.building.Unlock()
	at, left = i.removed[peer]
	return at, left
}

func (i *inside) Alive(boot uint64) bool {
	i.building.Lock()
	defer i.building.Unlock()
	for _, b := range i.boots {
		if b == boot {
			return true
		}
	}
	return false
}

// Counts is always true if the members come from SetPeers, which does not tell their boot IDs.
func (i *inside) Counts(peer string, boot uint64) bool {
	if boot == i.self.Boot {
		return false // this process has connected to itself: it has left, and another one has its URL
	}
	i.building.Lock()
	defer i.building.Unlock()
	return boot == 0 || i.boots[peer] == boot || (*Node)(i).gossiping() == nil
}

// AllowsUnverified is false without a secret or TLS in a cluster that gossips. There, only gossip checks
// that a URL is at the same address as the process that claims it. A client has no gossip, and has to
// trust the members.
func (i *inside) AllowsUnverified() bool {
	return i.secrets != nil || (*Node)(i).gossiping() == nil || i.client.Load() != nil
}

func (i *inside) Context() context.Context { return i.ctx }
func (i *inside) Go(f func()) bool         { return (*Node)(i).asMember(f) }
