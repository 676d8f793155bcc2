package peercache

import (
	"context"
	"crypto/fips140"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/address"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/membership"
	"github.com/peercache/peercache/internal/tables"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// How a node gets its peers and loses them: Join or SetPeers, the changes of the ring in between,
// and Leave. Package membership finds the members of a cluster that gossips.

const (
	// drainTime is how long a leaving node goes on answering after its leave is announced, unless all
	// peers have said that they know. It is a part of wire.MaxLeaveTime.
	drainTime = 2 * time.Second

	// announceTime is about how long gossip needs to announce a leave.
	announceTime = 500 * time.Millisecond

	// runLeaveTimeout is more than wire.MaxLeaveTime. Orchestrators kill a process about 30 s after
	// SIGTERM, and http.Server.Shutdown needs some of these.
	runLeaveTimeout = 15 * time.Second
)

// This does not compile if a leave may take longer than wire.MaxLeaveTime. Gossip has 5 s of it.
const _ = uint64(wire.MaxLeaveTime - handoffTimeout - drainTime - 5*time.Second)

var (
	errJoined     = errors.New("peercache: the node has joined already")
	errStatic     = errors.New("peercache: Join after SetPeers: a node uses only one of them")
	errNotReached = errors.New("have a server listen there with Node.Handler mounted; check the URL's port, logins, proxies and firewalls")
	errLeft       = errors.New("peercache: the node has left: make a new one to join again")
)

// Join starts gossip and enters the cluster. Seeds are the gossip addresses of other nodes, as
// host:port; the default port is 7946. A DNS name stands for all its addresses, and is looked up
// again for as long as the node runs.
//
// Join tries each seed once, for 2 seconds in all or until ctx ends. It is not an error if none
// answers: Join logs that and goes on trying in the background until Leave. So all nodes may
// start at the same time, and the first may start alone. If the node's own host name is not known
// yet, Join waits for it first, for 10 seconds at most.
//
// Join returns an error where waiting would not help: a malformed seed, a second Join, a Join after
// SetPeers or Leave, a gossip address that cannot be bound, or gossip that cannot be protected: with
// TLS and no Secret, and with a Secret under GODEBUG=fips140=only. It is also an error if no seed lets
// this node in and one of them has another secret, or has none while this node has one, or the
// reverse. The node has left then.
//
// The node enters the ring when an active member has connected to its URL and found it there, which
// takes milliseconds; if there is no such member, at once. So a server with the node's
// [Node.Handler] must listen before Join. If the member does not find the node, Join still returns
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
	if err := n.enter(phaseJoined); err != nil {
		return err
	}
	g, err := n.startGossip(ctx)
	if err != nil {
		return err
	}
	n.invalidations.Start()
	if err := g.Enter(ctx, parsed); err != nil {
		ended, cancel := context.WithCancel(ctx)
		cancel()
		_ = n.Leave(ended) // at once; the caller gets the reason
		return err
	}
	if !(*inside)(n).UnlessLeaving(func() {}) { // Leave was called meanwhile
		return errLeft
	}
	return nil
}

// Run joins the cluster, waits until ctx ends, and leaves within 15 seconds. It is [Node.Join] and
// [Node.Leave] in one call, for the main function of a service or for an errgroup.
//
// Start the server with the node's [Node.Handler] before Run, because peers connect to it. Call
// http.Server.Shutdown after Run has returned, because the node answers peers while it leaves.
//
// Run returns nil after an orderly end, also if ctx ends while the node joins. If Join fails, Run returns
// its error at once, and if the leave is not complete after 15 seconds, context.DeadlineExceeded. If Leave
// is called meanwhile, Run returns nil when the node has left.
func (n *Node) Run(ctx context.Context, seeds ...string) error {
	select {
	case <-n.left:
		return errLeft // long ago; if Leave is called meanwhile, this is an orderly end
	default:
	}
	switch err := n.Join(ctx, seeds...); {
	case err == nil, errors.Is(err, errLeft), ctx.Err() != nil && errors.Is(err, ctx.Err()):
	default:
		return err
	}
	select {
	case <-ctx.Done():
	case <-n.left:
		return nil
	}
	leaving, cancel := context.WithTimeout(context.WithoutCancel(ctx), runLeaveTimeout)
	defer cancel()
	return n.Leave(leaving)
}

// mayGossip returns an error if gossip cannot be protected. NewNode cannot tell: SetPeers needs no gossip.
func (n *Node) mayGossip() error {
	host, _, _ := net.SplitHostPort(n.opts.Gossip)
	hasKey := len(n.secrets.GossipKeys()) > 0
	switch {
	case hasKey && fips140.Enforced():
		return errors.New("peercache: GODEBUG=fips140=only forbids the encryption of gossip, which picks its own nonces: " +
			"use fips140=on, or call SetPeers instead of Join")
	case !hasKey && !n.opts.Insecure && !address.IsLoopback(host):
		return fmt.Errorf("peercache: gossip at %s can be reached by strangers, and NodeOptions.TLS does not protect it: "+
			"set NodeOptions.Secret too, or call SetPeers instead of Join", n.opts.Gossip)
	}
	return nil
}

func (n *Node) isIdle() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.phase == phaseIdle
}

// enter moves the node from idle to a phase with peers.
func (n *Node) enter(to phase) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	switch n.phase {
	case phaseJoined:
		return errJoined
	case phaseStatic:
		if to == phaseStatic {
			return nil
		}
		return errStatic
	case phaseLeaving, phaseLeft:
		return errLeft
	}
	n.phase = to
	if to == phaseJoined {
		n.work.Add(1) // before a Leave can wait for it; given back by startGossip
	}
	return nil
}

// startGossip starts gossip. A Leave at the same time waits for it, so that no socket is opened
// afterwards.
func (n *Node) startGossip(ctx context.Context) (*membership.Gossip, error) {
	defer n.work.Done()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(n.ctx, cancel)() // Leave does not wait for name servers
	g, err := membership.New(ctx, membership.Config{
		Cluster: n.opts.Cluster,
		Bind:    n.opts.Gossip,
		Self:    n.self,
		Keys:    n.secrets.GossipKeys(),
		Network: (*membership.Network)(n.opts.Network),
		Logger:  n.logger,
		Host:    (*inside)(n),
	})
	n.mu.Lock()
	left := n.phase != phaseJoined
	switch {
	case left:
	case err != nil:
		n.phase = phaseIdle
	default:
		n.gossip = g
	}
	n.mu.Unlock()
	if left {
		if err == nil {
			g.Stop()
		}
		err = errLeft // also in place of the error of a look-up that Leave has ended
	}
	return g, err
}

// The methods of membership.Host.

func (i *inside) UnlessLeaving(f func()) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.phase != phaseJoined {
		return false
	}
	f()
	return true
}

func (i *inside) Learn(peer string) {
	if peer == "" {
		i.invalidations.BootstrapAlone()
		return
	}
	_ = i.invalidations.CatchUp(peer) // which is repeated in the background
}

func (i *inside) Probe(ctx context.Context, url string, as membership.State) (boot uint64, err error) {
	hello := i.Hello()
	hello.State, hello.Token = wire.State(as), i.Token(url)
	boot, status, text, err := i.requests.Probe(ctx, url, hello)
	switch {
	case err == nil:
		err = wire.StatusError(status, text)
	case as == membership.Joining && transport.IsStranger(err):
		err = wire.StatusError(wire.Status_UNREACHABLE, err.Error()) // both gossip, but can ask each other for nothing
	}
	return boot, err
}

func (i *inside) Announce(ctx context.Context, url string, s membership.State) error {
	_, err := i.requests.Call(ctx, url, &wire.Request{Op: &wire.Request_Announce{Announce: &wire.Announce{State: wire.State(s)}}})
	if refused, ok := errors.AsType[*wire.RefusedError](err); ok && refused.Status == wire.Status_DRAINING && i.Counts(url, refused.Boot) {
		return nil // it has left too
	}
	return err
}

func (i *inside) Refused(from string) { (*Node)(i).countStranger(from) }

// Meet sends peers that join all invalidations from now on. The next ring, which has the peers, comes up
// to 200 ms later. By then, they may hold entries.
func (i *inside) Meet(urls []string) {
	i.building.Lock()
	defer i.building.Unlock()
	others := slices.Clone(i.invalidations.Members())
	known := len(others)
	for _, url := range urls {
		if url != i.self.URL && !slices.Contains(others, url) {
			others = append(others, url)
		}
	}
	if len(others) > known {
		i.invalidations.SetMembers(others)
	}
}

// becomeReady reports whether the node was not ready before.
func (n *Node) becomeReady() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	select {
	case <-n.ready:
		return false
	default:
		close(n.ready)
		return true
	}
}

// SetPeers tells the node its peers, itself among them. It replaces Join on platforms that know all
// nodes. Call it again with every change. All nodes should get the same list.
//
// SetPeers returns an error if the list is empty, as after a failed look-up, if it has a malformed or
// repeated peer, or if this node is missing in it: the node would refuse the requests of the others.
// The last good list then stays in use.
//
// After Join or Leave, SetPeers always returns an error. It also needs one of Secret, TLS and Insecure
// in [NodeOptions], because without gossip the node cannot tell its peers from strangers otherwise.
//
// Only one process at a time may have a URL. (A restart that hands over its listening socket needs
// Join, by which the two find each other.)
func (n *Node) SetPeers(peers ...Peer) error {
	members := make([]membership.Member, 0, len(peers))
	seen := make(map[string]bool, len(peers))
	for _, p := range peers {
		u, err := address.Normalize(p.URL)
		if err != nil {
			return err
		}
		m := membership.Member{URL: u.String(), Zone: p.Zone, Weight: p.Weight, State: membership.Active}
		if m.Weight == 0 {
			m.Weight = 1
		}
		if err := m.Validate(); err != nil {
			return fmt.Errorf("%w (peer %s)", err, m.URL)
		}
		if seen[m.URL] {
			return fmt.Errorf("peercache: SetPeers: %s is listed twice", m.URL)
		}
		seen[m.URL] = true
		members = append(members, m)
	}
	if !seen[n.self.URL] {
		return fmt.Errorf("peercache: SetPeers: this node, %s, is not among the peers %q; the last good list stays",
			n.self.URL, slices.Sorted(maps.Keys(seen)))
	}
	if n.secrets == nil && !n.opts.Insecure && n.isIdle() { // after Join or Leave, enter says so
		return errors.New("peercache: SetPeers: this node could not tell its peers from strangers: set NodeOptions.Secret or NodeOptions.TLS, " +
			"or NodeOptions.Insecure if a firewall or the like keeps strangers away from the node's URL")
	}
	if err := n.enter(phaseStatic); err != nil {
		return err
	}
	n.invalidations.UseRegistry()
	if len(members) == 1 {
		n.invalidations.BootstrapAlone()
	}
	(*inside)(n).Install(members)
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
		case len(n.invalidations.Members()) == 0, n.requests.Reached() && n.reached.Load():
			return "", nil
		case !n.requests.Reached() && failure != nil:
			return "peercache: this node reaches none of its peers at their URLs: it loads all keys itself", failure
		case !n.requests.Reached() || time.Duration(clock.Now()-began) < staticPatience:
			return "", membership.ErrUnknown
		}
		return "peercache: no peer has reached this node at its URL: its keys are loaded by others", errNotReached
	}}
	reach.Start(n.ctx, n.asMember)
}

// Leave leaves the cluster. It tells the peers, and hands off this node's entries to the nodes that own
// them next, for 5 seconds at most. It ends when all peers have answered that they no longer need this
// node: half a second for 20,000 entries of 1 KiB. If a peer does not answer, or after SetPeers, the node
// goes on answering for 2 more seconds. When Leave returns, the node no longer answers peers. (Timers of
// the gossip library end within 2 seconds, loads within LoadTimeout.) Call it before http.Server.Shutdown.
//
// The node's caches can still be used until the process ends: the node is a client of the cluster now.
// Its Gets ask the owners, and keep nothing in memory. Its Sets, Removes and Clears reach all members,
// also those that have joined since, and a [*PartialError] names those that do not acknowledge within
// 2 seconds. Between calls the node has no goroutine and no connection. If there were no other members,
// its caches continue alone, and keep values for CopyTTL at most.
//
// If ctx ends, Leave skips the rest of the waits and returns ctx's error. With a ctx that has ended it
// stops the node at once: then Gets call the loader, and Sets, Removes and Clears return a
// [*PartialError]. A second Leave waits for the first, and can cut it short or stop the node in the
// same way.
func (n *Node) Leave(ctx context.Context) error {
	at := clock.Now() // from here on, peers may no longer send this node invalidations
	stops := ctx.Err() != nil
	ctx, cutShort := context.WithCancel(ctx)
	defer cutShort()
	n.mu.Lock()
	first := n.phase < phaseLeaving
	if first {
		n.phase, n.cutShort = phaseLeaving, cutShort
	}
	g, cutFirst := n.gossip, n.cutShort
	n.mu.Unlock()
	var err error
	if first {
		err = n.drain(ctx, g)
		n.stop(g, at)
	} else {
		err = n.awaitLeave(ctx, cutFirst)
	}
	if c := n.asClient.Load(); stops && c != nil {
		c.stop()
	}
	return err
}

// awaitLeave waits for a Leave that is running, and cuts it short when ctx ends.
func (n *Node) awaitLeave(ctx context.Context, cutShort func()) error {
	select {
	case <-n.left:
		return nil
	default:
	}
	select {
	case <-n.left:
		return nil
	case <-ctx.Done():
		cutShort()
		<-n.left
		return ctx.Err()
	}
}

// drain announces the leave, hands off entries, and goes on answering for a while.
func (n *Node) drain(ctx context.Context, g *membership.Gossip) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if n.isAlone(g) {
		return nil
	}
	r := n.view() // before this node removes itself from the ring
	n.moves.stop()
	last := func() { // as a member: then peers are told that it has left, and send it no invalidations
		n.handOff(ctx, r)
		n.becomeClient()
	}
	if g == nil {
		last()
	} else if heeded, err := g.Leave(ctx, last); err != nil {
		return err
	} else if heeded {
		n.becomeClient() // if all leave together, the others may be gone before last has run
		return n.awaitAnswers(ctx)
	}
	if err := pause(ctx, drainTime/2); err != nil {
		return err
	}
	n.correctHandoff()
	return pause(ctx, drainTime/2)
}

// awaitAnswers waits until no peer waits for a load in this process, for drainTime at most. No new request
// comes: the peers have a ring without this node.
func (n *Node) awaitAnswers(ctx context.Context) error {
	for began := clock.Now(); n.waiting.Load() > 0 && time.Duration(clock.Now()-began) < drainTime; {
		if err := pause(ctx, 5*time.Millisecond); err != nil {
			return err
		}
	}
	return nil
}

func pause(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// handOff sends this node's entries to the nodes that own them without it, for handoffTimeout at
// most. If ctx ends soon, it leaves enough time to announce the leave.
func (n *Node) handOff(ctx context.Context, r *ring) {
	limit := handoffTimeout
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)-announceTime)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if ctx.Err() != nil || r.self < 0 { // a node that is not in the ring owns nothing
		return
	}
	start, sent := clock.Now(), n.moves.sent.Load()
	next := n.tableOfOthers()
	n.moves.handedTo.Store(next)
	total := n.moves.move(r.table, next, true)
	if total == 0 {
		return
	}
	n.logger.Info("peercache: leaving: handing off entries", "n", total)
	for more := total; more > 0; total += more {
		n.moves.drain(ctx)
		more = n.correctHandoff()
	}
	n.logger.Info("peercache: leaving: handed off entries", "n", n.moves.sent.Load()-sent, "of", total, "took", time.Duration(clock.Now()-start))
}

// correctHandoff sends entries again that were handed off to nodes that have turned out to leave too. It
// returns their number.
func (n *Node) correctHandoff() int {
	from, to := n.moves.handedTo.Load(), n.tableOfOthers()
	if from == nil || from.Digest() == to.Digest() {
		return 0
	}
	n.moves.handedTo.Store(to)
	return n.moves.move(from, to, true)
}

// tableOfOthers returns the current table without this node. Nodes that are known to leave are not in
// it.
func (n *Node) tableOfOthers() *consistenthash.Table {
	t := n.view().table
	return tables.With(t, slices.DeleteFunc(slices.Clone(t.Nodes()), func(node consistenthash.Node) bool { return node.ID == n.self.URL }))
}

// isAlone reports whether there is no other member.
func (n *Node) isAlone(g *membership.Gossip) bool {
	return g != nil && g.Alone() || g == nil && len(n.invalidations.Members()) == 0
}

// stop ends everything that the node runs as a member. If there are others, it remains their client. If
// not, its caches are alone, and may trust their entries only as of when the leave began. If all leave
// together, all remain clients: two that kept entries would not tell each other of a Remove.
func (n *Node) stop(g *membership.Gossip, began int64) {
	alone := !n.view().client && n.isAlone(g)
	if !alone {
		n.becomeClient() // before its requests as a member end: those that wait for it continue
	}
	n.moves.stop()
	n.mu.Lock()
	n.phase = phaseLeft
	n.mu.Unlock()
	n.end(errLeft)
	if g != nil {
		g.Stop()
	}
	n.work.Wait()
	if n.ownTransport != nil {
		n.ownTransport.CloseIdleConnections()
	}
	n.building.Lock()
	r := *n.view()
	if alone {
		r.version++
		r.left, r.leftAt, r.recent = true, began, nil
		n.current.Store(&r)
		n.invalidations.SetMembers(nil)
	} else { // its entries may have missed invalidations
		(*inside)(n).DropAll()
	}
	n.building.Unlock()
	n.invalidations.Stop() // last: it lowers the fence, and Gets that wait for that look into memory
	select {
	case <-n.ready:
		n.logger.Info("peercache: left the cluster", "url", n.self.URL, "took", time.Duration(clock.Now()-began))
	default: // it was never in
	}
	close(n.left)
}
