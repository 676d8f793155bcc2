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
		Server:       (*inside)(n),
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
	return n.secrets == nil && !n.isJoined() && n.gossiping() != nil && (*inside)(n).Token(peer) == 0
}

// stop ends all calls. From then on they fail at once.
func (c *client) stop() {
	c.mu.Lock()
	c.ended = true
	c.mu.Unlock()
	c.end(errLeft)
	c.work.Wait()
}

// becomeClient makes this process a client, unless it is one.
func (n *Node) becomeClient() {
	n.building.Lock()
	defer n.building.Unlock()
	prev := *n.view()
	if prev.client {
		return
	}
	if n.asClient.Load() == nil {
		n.asClient.Store(newClient(n))
	}
	n.client.Store(n.asClient.Load())
	n.invalidations.BecomeClient(n.asClient.Load())
	n.invalidations.SetMembers(n.invalidations.Members())
	prev.client = true
	var others []membership.Member
	for _, node := range n.tableOfOthers().Nodes() {
		others = append(others, membership.Member{URL: node.ID, Zone: node.Zone, Weight: node.Weight, State: membership.Active})
	}
	n.current.Store(newRing(&prev, n.self, others, clock.Now()))
}

// becomeMember makes a client a member: the process to which it yielded its URL is gone. It begins with
// empty caches.
func (n *Node) becomeMember() {
	n.building.Lock()
	defer n.building.Unlock()
	if !n.view().client || !n.isJoined() {
		return
	}
	(*inside)(n).DropAll()
	n.client.Store(nil)
	n.invalidations.BecomeMember()
	r := *n.view()
	r.client = false
	r.version++
	n.current.Store(&r)
}

// refresh implements [cluster].
func (n *Node) refresh(ctx context.Context) *ring {
	if c := n.client.Load(); c != nil && n.ctx.Err() != nil { // until Leave has ended, gossip keeps the view up to date
		c.refreshIf(ctx, c.isOutdated)
	}
	return n.view()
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
				c.node.installFrom(resp.GetList())
				return
			}
		}
		if ctx.Err() != nil {
			return
		}
	}
}

// installFrom makes the members that a peer has named the view of this process, unless they make no
// sense.
func (n *Node) installFrom(list []*wire.Member) {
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
	n.swapRing(members, urls)
}

// listMembers answers a client.
func (n *Node) listMembers() *wire.Response {
	n.building.Lock()
	defer n.building.Unlock()
	resp := new(wire.Response)
	for _, m := range n.members {
		resp.List = append(resp.List, &wire.Member{Url: m.URL, Zone: m.Zone, Weight: uint32(m.Weight), Boot: m.Boot, Token: m.Token, State: wire.State(m.State)})
	}
	return resp
}
