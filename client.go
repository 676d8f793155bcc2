package peercache

import (
	"context"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/address"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/membership"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// A process that has left remains a client of the cluster to its end: http.Server.Shutdown waits for
// requests that still read and change data. A client owns no keys and receives no invalidations. So it
// serves nothing from memory, and asks the owners for every Get. Its Sets, Removes and Clears reach all
// members, also those that have joined since.

const (
	// refreshInterval is how old a client's view of the members may be (arbitrary: a deploy changes
	// them every few seconds).
	refreshInterval = time.Second

	// refreshPeers is how many members a client asks at once (arbitrary; enough to get past a dead
	// one).
	refreshPeers = 3

	// refreshTimeout is how long a Get waits for them. After that it uses the old view. A request on a new
	// connection takes five round trips, of up to 200 ms.
	refreshTimeout = 1250 * time.Millisecond
)

// A client sends the requests of a process that has left. It has no goroutine and no connection while
// no call runs, but for a request for the members, which may outlive its caller by refreshTimeout.
type client struct {
	node      *Node
	requests  *transport.Transport
	ctx       context.Context // ends with the last Leave
	end       context.CancelCauseFunc
	refreshed atomic.Int64  // when the members were last requested
	asking    chan struct{} // room for one: held while they are requested

	mu    sync.Mutex // guards the fields below
	ended bool
	work  sync.WaitGroup
}

func newClient(n *Node) *client {
	c := &client{node: n, asking: make(chan struct{}, 1)}
	c.ctx, c.end = context.WithCancelCause(context.Background())
	c.refreshed.Store(clock.Now())
	roundTripper := n.opts.Transport
	if t, ok := roundTripper.(*http.Transport); ok {
		t = t.Clone()
		t.DisableKeepAlives = true // for plain HTTP, and for connections that come too late for their request
		roundTripper = t
	}
	c.requests = transport.New(transport.Config{
		URL:          n.self.URL,
		Server:       n.greeter,
		Secrets:      n.secrets,
		RoundTripper: roundTripper,
		Logger:       n.logger,
		Brief:        true,
		Context:      c.ctx,
		Go:           c.Go,
	})
	return c
}

// Call, Context and Go implement [invalidation.Carrier].

func (c *client) Call(ctx context.Context, peer string, req *wire.Request) (*wire.Response, error) {
	c.refreshIf(ctx, func() bool { return c.lacksToken(peer) }) // another member has named it
	return c.requests.Call(ctx, peer, req)
}

func (c *client) Context() context.Context { return c.ctx }

func (c *client) Go(f func()) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ended {
		return false
	}
	c.work.Go(f)
	return true
}

// lacksToken reports whether a peer would refuse this process. From when it leaves, gossip tells it of no
// new members.
func (c *client) lacksToken(peer string) bool {
	n := c.node
	return n.secrets == nil && !n.isJoined() && n.gossiping() != nil && n.greeter.Token(peer) == 0
}

// stop ends all calls. From then on they fail at once.
func (c *client) stop() {
	c.mu.Lock()
	c.ended = true
	c.mu.Unlock()
	c.end(engine.ErrLeft)
	c.work.Wait()
}

func (c *client) isOutdated() bool {
	return time.Duration(clock.Now()-c.refreshed.Load()) >= refreshInterval
}

// refreshIf requests the members if that is needed, and waits for them until ctx ends. The request does not end with
// ctx, because other callers rely on it (TestCallerThatGivesUpLeavesNoOldMembers).
func (c *client) refreshIf(ctx context.Context, needed func() bool) {
	if !needed() || ctx.Err() != nil {
		return
	}
	select {
	case c.asking <- struct{}{}:
	case <-ctx.Done():
		return
	}
	done := make(chan struct{})
	started := needed() && c.Go(func() { // the caller before may have got them
		c.refresh()
		c.refreshed.Store(clock.Now())
		<-c.asking
		close(done)
	})
	if !started {
		<-c.asking
		return
	}
	select {
	case <-done:
	case <-ctx.Done():
	}
}

// refresh asks members for all members, until one answers.
func (c *client) refresh() {
	peers := slices.Clone(c.node.invalidations.Members())
	rand.Shuffle(len(peers), func(i, j int) { peers[i], peers[j] = peers[j], peers[i] })
	ctx, cancel := context.WithTimeout(c.ctx, refreshTimeout)
	defer cancel()
	for group := range slices.Chunk(peers, refreshPeers) {
		answers := make(chan *wire.Response, len(group))
		waiting := 0
		for _, peer := range group {
			if c.Go(func() {
				resp, _ := c.requests.Call(ctx, peer, &wire.Request{Op: &wire.Request_Members{Members: &wire.Members{}}})
				answers <- resp
			}) {
				waiting++
			}
		}
		for range waiting {
			if resp := <-answers; len(resp.GetList()) > 0 {
				c.install(resp.GetList())
				return
			}
		}
		if ctx.Err() != nil {
			return
		}
	}
}

// install makes the members that a peer has named the view of this process, unless they make no
// sense.
func (c *client) install(list []*wire.Member) {
	n := c.node
	if len(list) == 0 || len(list) > consistenthash.MaxNodes {
		return
	}
	var members []membership.Member
	var urls []string
	for _, w := range list {
		m := membership.Member{URL: w.GetUrl(), Zone: w.GetZone(), Weight: int(w.GetWeight()), Boot: w.GetBoot(), Token: w.GetToken(), State: membership.State(w.GetState())}
		if m.Validate() != nil || !address.IsNormal(m.URL) {
			return
		}
		if m.URL == n.self.URL && (m.Boot == n.self.Boot || m.Boot == 0) {
			continue // the peer does not know yet that this process has left; SetPeers tells no boot IDs
		}
		members, urls = append(members, m), append(urls, m.URL)
	}
	n.rings.swap(members, urls)
}
