package node

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/membership"
)

// How a node gets its peers: the choice between Join and SetPeers, what both do to begin, and SetPeers itself. Join is in
// gossip.go.

var (
	errJoined     = errors.New("peercache: the node has joined already")
	errStatic     = errors.New("peercache: Join after SetPeers: a node uses only one of them")
	errNotReached = errors.New("set NodeOptions.Serve, or have a server listen there with Node.Handler mounted; check the URL's port, logins, proxies and firewalls")
)

// SetPeers makes a checked list, which has this process, the members of the cluster.
func (n *Node) SetPeers(members []membership.Member) error {
	if n.opts.Secrets == nil && !n.opts.Insecure && n.discovery.isIdle() { // after Join or Leave, enter says so
		return errors.New("peercache: SetPeers: this node could not tell its peers from strangers: set NodeOptions.Secret or NodeOptions.TLS, " +
			"or NodeOptions.Insecure if a firewall or the like keeps strangers away from the node's URL")
	}
	n.setting <- struct{}{} // a second call must not return before the first has bound the URL
	err := n.enter(context.Background(), bySetPeers)
	<-n.setting
	if err != nil {
		return err
	}
	n.invalidations.UseRegistry()
	if len(members) == 1 {
		n.invalidations.BootstrapAlone()
	}
	n.rings.install(members)
	n.invalidations.Start()
	n.watch.Do(n.watchStatic)
	return nil
}

// staticPatience is how long after SetPeers each peer should have connected to this node. Each syncs with a
// random one every second, so one process in 2,000 waits longer.
const staticPatience = 8 * time.Second

// watchStatic has a node without gossip find out whether it and its peers reach each other. It sends nothing
// for that: all nodes sync once a second.
func (n *Node) watchStatic() {
	began := clock.Now()
	reach := &membership.Reach{URL: n.self.URL, Logger: n.logger, Look: func(context.Context) (message string, err error) {
		failure := n.requests.Failure()
		switch {
		case len(n.invalidations.Members()) == 0, n.requests.Reached() && n.handshake.wasReached():
			return "", nil
		case !n.requests.Reached() && failure != nil:
			return "peercache: this node reaches none of its peers at their URLs: it loads all keys itself", failure
		case !n.requests.Reached() || time.Duration(clock.Now()-began) < staticPatience:
			return "", membership.ErrUnknown
		}
		return "peercache: no peer has reached this node at its URL: its keys are loaded by others", errNotReached
	}}
	reach.Start(n.ctx, n.work.Go)
}

// enter chooses how the node finds its peers, and opens its sockets. If that fails, the choice is undone. A concurrent
// Leave waits for enter, so that no socket is opened after Leave has returned.
func (n *Node) enter(ctx context.Context, method discoveryMethod) error {
	var release func()
	var err error
	if !n.stages.unlessLeaving(func() {
		var first bool
		if first, err = n.discovery.choose(method); first {
			release = n.work.Hold()
		}
	}) {
		return engine.ErrLeft
	}
	if release == nil {
		return err // nil for a repeated SetPeers
	}
	defer release()
	if err = n.openSockets(ctx, method); err != nil && !n.stages.unlessLeaving(n.discovery.undoChoice) {
		return engine.ErrLeft // also in place of the error of a look-up that Leave has ended
	}
	return err
}

// openSockets starts the node's own server if it has NodeOptions.Serve, and its gossip if the method needs that. If one
// of them fails, or Leave was called meanwhile, it closes both.
func (n *Node) openSockets(ctx context.Context, method discoveryMethod) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(n.ctx, cancel)() // Leave does not wait for name servers
	var g *membership.Gossip
	listener, err := n.listen(ctx)
	if err == nil && method == byGossip {
		g, err = n.startGossip(ctx)
	}
	if err == nil && n.stages.unlessLeaving(func() { n.discovery.setGossip(g); n.serve(listener) }) {
		return nil
	}
	if g != nil {
		g.Stop()
	}
	if listener != nil {
		_ = listener.Close()
	}
	return cmp.Or(err, engine.ErrLeft)
}

// A discoveryMethod is how a node finds its peers. It is independent of the stage, and stays after Leave.
type discoveryMethod uint8

const (
	notChosen  discoveryMethod = iota // neither Join nor SetPeers was called, or the call failed
	byGossip                          // Join was called
	bySetPeers                        // SetPeers was called
)

// A discovery knows how a node finds its peers, and answers the questions about peers whose answer depends on that.
type discovery struct {
	boot    uint64 // of this process
	current *currentRing
	roster  *roster
	gossip  atomic.Pointer[membership.Gossip]

	mu     sync.Mutex // guards method
	method discoveryMethod
}

// choose sets the method, and reports whether none was set before. Only SetPeers may be called more than once.
func (d *discovery) choose(method discoveryMethod) (first bool, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case d.method == notChosen:
		d.method = method
		return true, nil
	case d.method == byGossip:
		return false, errJoined
	case method == byGossip:
		return false, errStatic
	}
	return false, nil
}

func (d *discovery) undoChoice() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.method = notChosen
}

// isIdle reports whether the node still waits for a call of Join, SetPeers or Leave.
func (d *discovery) isIdle() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.method == notChosen && !d.current.stage().HasBegunToLeave()
}

func (d *discovery) setGossip(g *membership.Gossip) { d.gossip.Store(g) }

// gossiping returns the node's gossip, or nil if Join has not started it. After Leave it returns the stopped gossip.
func (d *discovery) gossiping() *membership.Gossip { return d.gossip.Load() }

// departed reports whether a former member has left on purpose, and when that was noticed.
func (d *discovery) departed(peer string) (at int64, left bool) {
	if g := d.gossiping(); g != nil {
		return g.Departed(peer)
	}
	return d.roster.removedAt(peer)
}

// isMember reports whether the process with this boot ID is the member with this URL: several processes may listen at
// one URL. If the members come from SetPeers, which does not tell their boot IDs, any other process passes.
func (d *discovery) isMember(peer string, boot uint64) bool {
	if boot == d.boot {
		return false // this process has connected to itself: it has left, and another process has its URL
	}
	return boot == 0 || d.roster.boot(peer) == boot || d.gossiping() == nil
}
