// Package cachetest runs a cluster of peercache nodes inside a test. Each node stands for one process of your service.
// The nodes, their gossip and their HTTP servers are real. The network between them is in memory, and the test controls
// it: [Cluster.Kill], [Cluster.Pause], [Cluster.Partition], [Cluster.Delay], [Cluster.Jitter] and [Cluster.Lose] inject
// faults.
//
//	synctest.Test(t, func(t *testing.T) {
//		c := cachetest.NewCluster(t, 3)
//		users := cachetest.Caches(c, "users", loadUser, nil)
//		c.Kill(1)
//		u, err := users[0].Get(t.Context(), "gopher")
//		// ...
//	})
//
// See also [Each], [Cluster.Dial] and [NewRegistryCluster].
//
// The package works best inside synctest.Test (a "bubble"), where time is simulated. There, the seconds that gossip
// needs to detect a failure pass in milliseconds, and a test can measure time exactly. Outside a bubble, a cluster runs
// in real time. Clusters share nothing, so tests may run in parallel.
//
// In a bubble, everything that the nodes share with the test must be created inside that bubble, above all the loader
// and its channels. [The guide] has a whole test.
//
// [The guide]: https://github.com/peercache/peercache/blob/main/docs/testing.md
package cachetest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
)

const (
	// peerPort serves requests of peers, gossipPort gossip. Both are arbitrary;
	// they are the defaults of peercache.
	peerPort, gossipPort = 8080, 7946

	// hostsPerNet is the number of hosts that share the third byte of their
	// address: all but .0 and .255.
	hostsPerNet = 254

	// maxSeeds is the number of seeds that a new node gets. More would add
	// nothing, and make Join slower where they are slow.
	maxSeeds = 3

	// stopTimeout is how long the cleanup waits for loads, handlers and
	// connections that should have ended.
	stopTimeout = 10 * time.Second

	// gossipTimers is how long the timers of gossip may outlive a node. The
	// longest wait some seconds for a peer's answer. The rest is a reserve,
	// which costs nothing in a bubble.
	gossipTimers = 2 * time.Minute
)

// A Cluster is a set of nodes and the network between them. Several goroutines
// may call its methods at the same time. A call that may fail the test
// (Converge, or a method whose index may be out of range) belongs on the test's
// own goroutine, as [testing.T.FailNow] requires. In a bubble, call all methods
// inside it.
type Cluster struct {
	tb       testing.TB
	net      *network
	registry *registry // nil if the nodes gossip
	log      *testLog
	bubble   bool
	options  func(i int, opts *peercache.NodeOptions) // nil if there is none
	loads    gauge                                    // running loads, by name of the cache
	handlers gauge                                    // running handlers and open connections of the servers, by address

	mu      sync.Mutex // guards the fields below
	members []*member

	// addresses has the index of the node whose address a later node gets, as after a restart. Only the library's own tests fill it.
	addresses map[int]int

	specs []cacheSpec // in the order of the first calls of Caches, and of the calls of Each
}

// A member is one process of the cluster.
type member struct {
	host   *host
	node   *peercache.Node
	server *http.Server
	gossip string        // its gossip address
	served chan struct{} // closed when the server has stopped
}

// NewCluster starts n nodes and returns when they form one cluster. The test
// fails if they do not agree within a minute.
//
// tb's Cleanup stops the nodes and closes their caches, which ends the contexts
// of running loads. A load that still runs 10 seconds later fails the test.
//
// The output of a test that fails contains the nodes' warnings and errors, up to
// the cleanup. With -v, the output of every test and benchmark contains their log
// at level Info and above. A healthy test logs no warning.
//
// The nodes' addresses are in 127.0.0.0/16, so they need neither Secret nor
// Insecure. Nothing outside the cluster can reach them.
func NewCluster(tb testing.TB, n int) *Cluster {
	tb.Helper()
	return NewClusterWith(tb, n, nil)
}

// NewClusterWith is [NewCluster] for nodes with options such as MaxBytes or
// Zone. It calls options before it creates node i, also for nodes that are
// added later. options may be nil. The function must not change the fields
// Gossip, Network and Serve, and must not call the cluster's methods.
func NewClusterWith(tb testing.TB, n int, options func(i int, opts *peercache.NodeOptions)) *Cluster {
	tb.Helper()
	c := newCluster(tb, n, options, nil)
	if n == 0 {
		return c
	}
	c.Add() // first and alone: the others join this one, so only one cluster forms
	for range n - 1 {
		c.start()
	}
	members := c.all()
	errs := make([]error, n)
	var joins sync.WaitGroup
	for i, m := range members[1:] {
		joins.Go(func() { errs[i] = m.node.Join(tb.Context(), members[0].gossip) })
	}
	joins.Wait()
	if err := errors.Join(errs...); err != nil {
		tb.Fatalf("cachetest: %v", err)
	}
	c.Converge()
	return c
}

// NewRegistryCluster is [NewClusterWith] for a service that finds its peers in a registry such as etcd or Consul. The
// nodes do not gossip. A simulated registry lists them, and each node passes that list to [peercache.Node.SetPeers]
// whenever it changes:
//
//   - A node that is added is listed at once, and a node whose Leave is called is taken off the list. The other nodes
//     learn of it within 0.2 seconds, each at a different time.
//   - A node that is killed, paused or cut off stays listed for 10 seconds, until its lease expires.
//   - A node that cannot reach the registry keeps its last list. When it is back, it is listed again. If its lease had
//     expired, it removes no peer from its list for 20 seconds, because its peers may have had the same outage.
//
// In a partitioned cluster, the registry belongs to the group of nodes that Partition did not name. So a Partition that
// names all nodes is an outage of the registry. [Cluster.Lose] with a share of 1 also cuts a node off from the
// registry. Smaller losses and delays affect only the traffic between nodes.
//
// options may be nil. A node that has neither Secret nor TLS gets Insecure.
func NewRegistryCluster(tb testing.TB, n int, options func(i int, opts *peercache.NodeOptions)) *Cluster {
	tb.Helper()
	c := newCluster(tb, n, options, newRegistry())
	for range n {
		c.registry.renew(c.Node(c.start()).Self()) // all are listed first, so that each builds only one ring
	}
	for i := range n {
		c.join(i)
	}
	c.Converge()
	return c
}

// newCluster returns a cluster that has not started its n nodes yet. r may be
// nil.
func newCluster(tb testing.TB, n int, options func(i int, opts *peercache.NodeOptions), r *registry) *Cluster {
	tb.Helper()
	if n < 0 {
		tb.Fatalf("cachetest: NewCluster: a cluster of %d nodes is not possible", n)
	}
	c := &Cluster{tb: tb, net: newNetwork(), registry: r, log: &testLog{tb: tb}, bubble: inBubble(), options: options}
	tb.Cleanup(c.stop)
	return c
}

// Len returns the number of nodes ever started, including nodes that were
// killed or have left: an index always means the same node.
func (c *Cluster) Len() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.members)
}

// Node returns the i-th node, counted from 0. It also works after Kill.
func (c *Cluster) Node(i int) *peercache.Node {
	c.tb.Helper()
	return c.member(i).node
}

// Add starts one more node, lets it join and returns its index. It does not wait until the other nodes know the new
// node: call Converge.
func (c *Cluster) Add() int {
	c.tb.Helper()
	i := c.start()
	c.join(i)
	return i
}

// start starts a node that has not joined yet.
func (c *Cluster) start() int {
	c.tb.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	i := len(c.members)
	if i >= hostsPerNet*256 {
		c.tb.Fatalf("cachetest: no addresses left after %d nodes", i)
	}
	ip := netip.AddrFrom4([4]byte{127, 0, byte(i / hostsPerNet), byte(i%hostsPerNet + 1)})
	if predecessor, ok := c.addresses[i]; ok {
		ip = c.members[predecessor].host.ip
	}
	h := c.net.host(ip)
	at := netip.AddrPortFrom(h.ip, peerPort).String()
	m := &member{
		host:   h,
		gossip: netip.AddrPortFrom(h.ip, gossipPort).String(),
		served: make(chan struct{}),
	}
	logger := slog.New(c.log.handler()).With("node", i)
	opts := &peercache.NodeOptions{Gossip: m.gossip, Network: h.network(), Logger: logger}
	if c.options != nil {
		c.options(i, opts)
		opts.Logger = slog.New(c.log.wrap(cmp.Or(opts.Logger, slog.Default()).Handler()))
	}
	if c.registry != nil && len(opts.Secret) == 0 && opts.TLS == nil {
		opts.Insecure = true
	}
	var err error
	m.node, err = peercache.NewNode("http://"+at, opts)
	if err != nil {
		c.tb.Fatalf("cachetest: node %d: %v", i, err)
	}
	l, err := h.listen("tcp", at)
	if err != nil {
		c.tb.Fatalf("cachetest: node %d: %v", i, err)
	}
	mux := http.NewServeMux()
	mux.Handle(m.node.Handler())
	m.server = c.newServer(at, mux, logger)
	go func() {
		defer close(m.served)
		_ = m.server.Serve(l) // always returns an error: here, that the server was closed
	}()
	c.members = append(c.members, m)
	for _, p := range c.specs {
		p.start(m.node)
	}
	return i
}

// newServer returns a server that counts its activity in c.handlers: each
// connection until it is closed or hijacked, and each handler until it returns.
func (c *Cluster) newServer(name string, h http.Handler, logger *slog.Logger) *http.Server {
	return &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			c.handlers.begin(name)
			defer c.handlers.end(name)
			h.ServeHTTP(w, r)
		}),
		ConnState: func(_ net.Conn, state http.ConnState) {
			switch state {
			case http.StateNew:
				c.handlers.begin(name)
			case http.StateClosed, http.StateHijacked:
				c.handlers.end(name)
			case http.StateActive, http.StateIdle:
			}
		},
		ErrorLog: slog.NewLogLogger(logger.Handler(), slog.LevelWarn),
	}
}

// join lets a node find its peers, by the registry or by gossip.
func (c *Cluster) join(i int) {
	c.tb.Helper()
	m := c.member(i)
	var err error
	if c.registry != nil {
		err = c.registry.follow(m)
	} else {
		err = m.node.Join(c.tb.Context(), c.seeds(m)...)
	}
	if err != nil {
		c.tb.Fatalf("cachetest: node %d: %v", i, err)
	}
}

// seeds returns the gossip addresses of nodes that m can reach, if there are any.
func (c *Cluster) seeds(m *member) []string {
	_, _, group := m.host.state()
	var seeds, unreachable []string
	for _, other := range c.all() {
		killed, paused, itsGroup := other.host.state()
		switch {
		case other == m || killed || len(other.node.Peers()) == 0:
		case paused || itsGroup != group:
			unreachable = append(unreachable, other.gossip)
		default:
			seeds = append(seeds, other.gossip)
		}
	}
	if len(seeds) == 0 {
		seeds = unreachable // the node joins them when it can reach them
	}
	return seeds[:min(len(seeds), maxSeeds)]
}

// member returns the i-th member. An index out of range fails the test.
func (c *Cluster) member(i int) *member {
	c.tb.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	if i < 0 || i >= len(c.members) {
		c.tb.Fatalf("cachetest: no node %d: there are %d", i, len(c.members))
	}
	return c.members[i]
}

// all returns a snapshot of the members.
func (c *Cluster) all() []*member {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.members)
}

// stop is the test's cleanup.
func (c *Cluster) stop() {
	c.tb.Helper()
	if c.registry != nil {
		c.registry.stop()
	}
	members := c.all()
	for _, m := range members {
		for cache := range m.node.Caches() {
			if cache, ok := cache.(interface{ Close() }); ok { // each is a Cache
				cache.Close()
			}
		}
	}
	time.Sleep(time.Nanosecond) // in a bubble, the goroutines that are about to log a warning do so first
	c.log.stopping.Store(true)
	c.net.restore()
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	for _, m := range members {
		_ = m.node.Leave(ended) // the expected error: ctx has ended, so no peer was told
	}
	for _, m := range members {
		_ = m.server.Close()
		<-m.served
	}
	c.net.close()
	if left := c.handlers.drain(stopTimeout); len(left) > 0 {
		c.tb.Errorf("cachetest: %v after Close, handlers or connections are still running: %s", stopTimeout, counts(left))
	}
	if left := c.loads.drain(stopTimeout); len(left) > 0 {
		c.tb.Errorf("cachetest: %v after Close, loads are still running: %s", stopTimeout, counts(left))
	}
	if c.bubble {
		// Time in a bubble stops when the test's function returns. A goroutine
		// that then still waits for a timer would be a deadlock.
		time.Sleep(gossipTimers)
	}
	c.log.end()
}

// inBubble reports whether the caller runs in a bubble of testing/synctest,
// which has no function for it. synctest.Wait panics outside a bubble. It also
// panics inside one while another goroutine is in Wait, with a message of its
// own.
func inBubble() (in bool) {
	defer func() {
		if r := recover(); r != nil {
			in = strings.Contains(fmt.Sprint(r), "in progress")
		}
	}()
	synctest.Wait()
	return true
}
