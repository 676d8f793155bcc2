package peercache

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/address"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/membership"
	"github.com/peercache/peercache/internal/ring"
	"github.com/peercache/peercache/internal/wire"
)

// rings turn the members of a node into its views of the cluster, and swap them in. Gossip, SetPeers or, for a client,
// a peer names the members. Package internal/ring has a single view.
type rings struct {
	node    *Node
	current atomic.Pointer[ring.Ring]
	changes memberLog

	installed atomic.Bool // the node has learned its peers
	wasActive atomic.Bool // the node has been active in the ring

	building sync.Mutex // held while a ring is built and swapped in
}

func newRings(n *Node) *rings {
	rs := &rings{node: n}
	rs.current.Store(ring.First(ringNode(n.self)))
	return rs
}

func ringNode(m membership.Member) consistenthash.Node {
	return consistenthash.Node{ID: m.URL, Zone: m.Zone, Weight: m.Weight}
}

// install makes members the view of the node, and the node a client or a member as they require.
func (rs *rings) install(members []membership.Member) {
	n := rs.node
	others := make([]string, 0, len(members))
	active, joining, yields := false, false, false
	for _, m := range members {
		switch {
		case m.URL != n.self.URL:
			others = append(others, m.URL)
		case m.Boot != n.self.Boot && m.Boot != 0:
			yields = true
			others = append(others, m.URL)
		case m.State == membership.Active:
			active = true
		case m.State == membership.Joining:
			joining = len(members) > 1 // the others may not send it invalidations yet
		}
	}
	if yields || joining {
		rs.becomeClient()
	} else {
		rs.wasActive.Store(rs.wasActive.Load() || active)
		rs.becomeMember()
	}
	rs.installed.Store(true)
	if r := rs.swap(members, others); r != nil {
		n.logger.Debug("peercache: new ring", "version", r.Version, "n", r.Table.Len())
	}
	if g := n.gossiping(); active && (g == nil || g.Known()) && n.becomeReady() {
		message, peers := "peercache: this node is ready", n.view().Table.Len()-1
		if peers == 0 {
			message += ", and alone so far"
		}
		n.logger.Info(message, "url", n.self.URL, "peers", peers)
	}
	rs.changes.note(n, members, active)
}

// swap builds the ring of the members and puts it in place of the current one, if they differ:
// each new version makes the caches check their entries again. It returns the new ring, or nil if there is none.
func (rs *rings) swap(members []membership.Member, others []string) *ring.Ring {
	rs.building.Lock()
	defer rs.building.Unlock()
	n, prev := rs.node, rs.current.Load()
	if prev.Left {
		return nil
	}
	before, now := n.roster.replace(members, n.gossiping() == nil)
	n.invalidations.SetMembers(others)
	rs.greetAndForgetLocked(before, now)
	var nodes []consistenthash.Node
	for _, m := range members {
		if m.State == membership.Active {
			nodes = append(nodes, ringNode(m))
		}
	}
	r := prev.Next(ringNode(n.self), nodes, clock.Now())
	if r.Table.Digest() == prev.Table.Digest() {
		r = nil
	} else {
		rs.setLocked(r)
	}
	for url, boot := range now {
		n.caches.Mover().Met(url, boot)
	}
	return r
}

// setLocked makes a ring the current one, and has the entries follow it.
func (rs *rings) setLocked(r *ring.Ring) {
	rs.current.Store(r)
	rs.node.caches.Mover().RingChanged()
}

// greetAndForgetLocked forgets the failures of members that are new or have restarted, syncs with
// them, and forgets the peers that are gone. It gets the boot IDs of the members, by URL.
func (rs *rings) greetAndForgetLocked(before, now map[string]uint64) {
	n := rs.node
	for url, boot := range now {
		if was, known := before[url]; url != n.self.URL && (!known || was != boot) {
			n.sender().Renew(url)
			n.invalidations.PeerJoined(url)
			n.caches.Renew(url)
		}
	}
	known := func(peer string) bool { _, known := now[peer]; return known }
	for url, boot := range before {
		switch {
		case known(url):
		case n.gossiping() != nil:
			n.asMember(func() { rs.findOut(url, boot) })
		case len(now) <= 2: // with more peers left, it does not matter
			n.asMember(func() { rs.findOutIfSilent(url) })
		}
	}
	n.sender().Retain(known)
	n.invalidations.Retain(known)
}

// findOut connects to a member that gossip has lost, unless it has left or ended. If it refuses the connection, it is
// examined: this process may not have sent it any request since its death. If it says that it is leaving or
// has left, this process has missed the announcement (TestNodeThatSaysItHasLeftIsNoFailure).
func (rs *rings) findOut(url string, boot uint64) {
	n := rs.node
	_, left := n.departed(url)
	if _, ended := (verdicts{n}).Ended(url); left || ended {
		return
	}
	resp, err := rs.askForMembers(url)
	refused, ok := errors.AsType[*wire.RefusedError](err)
	hasLeft := ok && refused.Status == wire.Status_DRAINING && (refused.Boot == boot || refused.Boot == 0)
	isLeaving := func(m *wire.Member) bool { return m.GetBoot() == boot && m.GetState() == wire.State_LEAVING }
	if hasLeft || slices.ContainsFunc(resp.GetList(), isLeaving) {
		n.gossiping().NoteDeparture(url, boot)
	}
}

// findOutIfSilent connects to a member that SetPeers has removed. If the member neither answers nor refuses, it may be
// this process that is cut off, from the registry too.
func (rs *rings) findOutIfSilent(url string) {
	_, err := rs.askForMembers(url)
	if _, answered := errors.AsType[*wire.RefusedError](err); err != nil && !answered && !address.Refused(err) {
		rs.node.roster.noteSilent(url)
	}
}

func (rs *rings) askForMembers(url string) (*wire.Response, error) {
	return rs.node.requests.Call(rs.node.ctx, url, &wire.Request{Op: &wire.Request_Members{Members: &wire.Members{}}})
}

// meet sends peers that join all invalidations from now on. The next ring, which has the peers, comes up
// to 200 ms later. By then, they may hold entries.
func (rs *rings) meet(urls []string) {
	rs.building.Lock()
	defer rs.building.Unlock()
	n := rs.node
	others := slices.Clone(n.invalidations.Members())
	known := len(others)
	for _, url := range urls {
		if url != n.self.URL && !slices.Contains(others, url) {
			others = append(others, url)
		}
	}
	if len(others) > known {
		n.invalidations.SetMembers(others)
	}
}

// becomeClient makes this process a client, unless it is one.
func (rs *rings) becomeClient() {
	rs.building.Lock()
	defer rs.building.Unlock()
	n, prev := rs.node, rs.current.Load()
	if prev.Client {
		return
	}
	if n.asClient.Load() == nil {
		n.asClient.Store(newClient(n))
	}
	next := prev.AsClient(clock.Now())
	n.client.Store(n.asClient.Load())
	n.invalidations.BecomeClient(n.asClient.Load())
	n.invalidations.SetMembers(n.invalidations.Members())
	rs.setLocked(next)
}

// becomeMember makes a client a member: it has joined, or the process to which it yielded its URL is gone. It begins
// with empty caches.
func (rs *rings) becomeMember() {
	rs.building.Lock()
	defer rs.building.Unlock()
	n, prev := rs.node, rs.current.Load()
	if !prev.Client || !n.isJoined() {
		return
	}
	n.caches.DropAll()
	n.client.Store(nil)
	n.invalidations.BecomeMember()
	rs.setLocked(prev.AsMember())
}

// end gives a node that began to leave at a time its last view as a member.
func (rs *rings) end(wasAlone bool, began int64) {
	rs.building.Lock()
	defer rs.building.Unlock()
	if !wasAlone {
		rs.node.caches.DropAll() // its entries may have missed invalidations
		return
	}
	rs.current.Store(rs.current.Load().AsLast(began))
	rs.node.invalidations.SetMembers(nil)
}
