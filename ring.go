package peercache

import (
	"errors"
	"slices"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/membership"
	"github.com/peercache/peercache/internal/tables"
	"github.com/peercache/peercache/internal/wire"
)

// Which node owns which key: immutable views of the cluster. The node builds and swaps them, and
// caches read them without a lock. Package membership finds the members.
//
// The first owners of a key are its preference list. These nodes answer peers that ask for the key,
// load it, and accept a Set. A node also counts as preferred for 60 seconds after a change of the
// ring has taken it off the list.

const (
	// preferenceSize is the length of a preference list. Askers try two owners, and while the
	// cluster changes, views of it differ by a node or two. With replicas the length is their
	// number and two more, if that is longer. A table knows four owners.
	preferenceSize    = 3
	maxPreferenceSize = 2 + maxReplicas

	// maxAttempts is how many owners a Get asks before it loads by itself. A third attempt would
	// add one more timeout to the wait. It would help only if two nodes died within the few
	// seconds that gossip needs to notice.
	maxAttempts = 2

	// graceWindow is how long a replaced table still counts: members learn of a change within
	// seconds of each other, not at once.
	graceWindow = 60 * time.Second

	// maxRecent bounds the replaced tables that are kept; each takes 1.5 MiB.
	maxRecent = 8
)

// A ring is one view of the cluster. It never changes.
type ring struct {
	version uint32 // counts the views of this process
	table   *consistenthash.Table
	self    int           // index of this process among the table's nodes, -1 if it is not one
	url     string        // of this process
	recent  []recentTable // the latest first

	// client is set once the process has left others behind, or is about to. It receives no
	// invalidations, and so serves nothing from memory to its own callers: it asks the owners.
	client bool

	// left is set once the process has left and there was no other member. leftAt is when it began
	// to. It keeps its entries for no longer than copies: another process may have joined meanwhile.
	left   bool
	leftAt int64
}

// A recentTable is a table that was replaced recently.
type recentTable struct {
	table *consistenthash.Table
	self  int
	until int64 // end of its grace window
}

// newRing returns the view that follows prev, which is nil at the start. The table has the active
// members. If there are none, this process owns all keys, unless it is a client.
func newRing(prev *ring, self membership.Member, members []membership.Member, at int64) *ring {
	nodes := make([]consistenthash.Node, 0, len(members))
	for _, m := range members {
		if m.State == membership.Active {
			nodes = append(nodes, ringNode(m))
		}
	}
	r := &ring{version: 1, url: self.URL, client: prev != nil && prev.client}
	if len(nodes) == 0 && !r.client {
		nodes = append(nodes, ringNode(self))
	}
	if prev == nil {
		r.table = tables.With(new(consistenthash.Table), nodes)
	} else {
		r.version = prev.version + 1
		r.table = tables.With(prev.table, nodes)
		r.recent = append(r.recent, recentTable{prev.table, prev.self, clock.After(at, graceWindow)})
		for _, old := range prev.recent {
			if old.until > at {
				r.recent = append(r.recent, old)
			}
		}
		if n := len(r.recent); n > maxRecent {
			// The two oldest stay: after many changes in a row, most entries are still where they
			// say. Two, because the oldest of a node that has just joined is from when it was alone.
			r.recent = slices.Delete(r.recent, maxRecent-2, n-2)
		}
	}
	isSelf := func(n consistenthash.Node) bool { return r.isSelf(n.ID) }
	r.self = slices.IndexFunc(r.table.Nodes(), isSelf)
	if prev != nil && prev.alone() && r.self >= 0 && r.table.Len() > 1 {
		// A node that joins never had the ring without it, in which the others owned its keys.
		before := tables.With(r.table, slices.DeleteFunc(slices.Clone(nodes), isSelf))
		r.recent = append([]recentTable{{before, -1, clock.After(at, graceWindow)}}, r.recent...)
	}
	return r
}

func ringNode(m membership.Member) consistenthash.Node {
	return consistenthash.Node{ID: m.URL, Zone: m.Zone, Weight: m.Weight}
}

// alone reports whether this process shares keys with no other, and owns all of them.
func (r *ring) alone() bool { return r.left || r.table.Len() == 1 && r.self == 0 }

// digest returns the digest of the table, 0 if this process is not in it.
func (r *ring) digest() uint64 {
	if r.self < 0 || r.client || r.left {
		return 0
	}
	return r.table.Digest()
}

// isSelf reports whether this process is the member with a URL. Another one may have the URL of a
// client.
func (r *ring) isSelf(url string) bool { return url == r.url && !r.client }

// noOwner stands for the owner of a key that no owner can serve.
const noOwner = ""

// owner returns the URL of the first owner of the key with this hash, or noOwner if a client knows no
// active member.
func (r *ring) owner(hash uint64) string {
	switch {
	case r.alone():
		return r.url
	case r.table.Len() == 0:
		return noOwner
	}
	return r.table.Nodes()[r.table.Owner(consistenthash.Slot(hash))].ID
}

// owners returns the URLs of the first n owners of the key with this hash.
func (r *ring) owners(hash uint64, n int) []string {
	if r.alone() {
		return []string{r.url}
	}
	if r.table.Len() == 0 {
		return nil
	}
	var room [maxPreferenceSize]int
	urls := make([]string, 0, n)
	for _, i := range r.table.AppendOwners(room[:0], consistenthash.Slot(hash), n) {
		urls = append(urls, r.table.Nodes()[i].ID)
	}
	return urls
}

// prefers reports whether this process is among the first n owners of the key with this hash, by
// the current table or by a recent one that peers may still use.
func (r *ring) prefers(hash uint64, n int, at int64) bool {
	return r.preferredUntil(hash, n, at) > at
}

// preferredUntil returns until when this process is preferred: forever by the current table, until
// the end of its grace window by a recent one, and until at if it is not preferred.
func (r *ring) preferredUntil(hash uint64, n int, at int64) int64 {
	slot := consistenthash.Slot(hash)
	if r.alone() || amongOwners(r.table, r.self, slot, n) {
		return clock.Never
	}
	for _, old := range r.recent { // the latest first
		if old.until > at && amongOwners(old.table, old.self, slot, n) {
			return old.until
		}
	}
	return at
}

func amongOwners(t *consistenthash.Table, self, slot, n int) bool {
	if self < 0 {
		return false
	}
	var room [maxPreferenceSize]int
	return slices.Contains(t.AppendOwners(room[:0], slot, n), self)
}

// A plan decides where entries go when one table follows another.
type plan struct {
	from, to *consistenthash.Table
	self     string
	leaving  bool
	wasNode  bool            // self is in from
	stays    map[string]bool // the nodes of to
}

func newPlan(from, to *consistenthash.Table, self string, leaving bool) *plan {
	p := &plan{from: from, to: to, self: self, leaving: leaving, stays: make(map[string]bool)}
	for _, n := range to.Nodes() {
		p.stays[n.ID] = true
	}
	p.wasNode = slices.ContainsFunc(from.Nodes(), func(n consistenthash.Node) bool { return n.ID == self })
	return p
}

// noTargets reports whether there is no other node to send entries to.
func (p *plan) noTargets() bool { return p.to.Len() == 0 || p.to.Len() == 1 && p.stays[p.self] }

// targets returns the peers that should get this process's entry of a key. holders is how many nodes
// hold the entry: the owner and the replicas. Peers that become holders get it. The first of the old
// holders that is still a member sends it, so that it is sent once. A leaving node sends it
// itself. If it was no holder, it sends to all holders, because they may not have the entry yet. If
// it was not even in the old table, it has sent the entry to the old holders already.
func (p *plan) targets(hash uint64, holders int) []string {
	slot := consistenthash.Slot(hash)
	var rooms [2][maxPreferenceSize]int
	had := p.from.AppendOwners(rooms[0][:0], slot, holders)
	isSelf := func(i int) bool { return p.from.Nodes()[i].ID == p.self }
	switch {
	case !p.leaving:
		first := slices.IndexFunc(had, func(i int) bool { return isSelf(i) || p.stays[p.from.Nodes()[i].ID] })
		if first < 0 || !isSelf(had[first]) {
			return nil
		}
	case p.wasNode && !slices.ContainsFunc(had, isSelf):
		had = nil
	}
	var targets []string
	for _, i := range p.to.AppendOwners(rooms[1][:0], slot, holders) {
		url := p.to.Nodes()[i].ID
		hadIt := slices.ContainsFunc(had, func(i int) bool { return p.from.Nodes()[i].ID == url })
		if url != p.self && !hadIt {
			targets = append(targets, url)
		}
	}
	return targets
}

// Install builds the ring of the members and puts it in place of the current one, if they differ:
// each new version makes the caches check their entries again.
func (i *inside) Install(members []membership.Member) {
	n := (*Node)(i)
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
	switch {
	case yields, joining:
		n.becomeClient()
	default:
		n.wasActive.Store(n.wasActive.Load() || active)
		n.becomeMember()
	}
	n.installed.Store(true)
	if r := n.swapRing(members, others); r != nil {
		n.logger.Debug("peercache: new ring", "version", r.version, "n", r.table.Len())
	}
	if active && n.becomeReady() {
		message := "peercache: this node is ready"
		if n.view().table.Len() == 1 {
			message += ", and alone so far"
		}
		n.logger.Info(message, "url", n.self.URL, "peers", n.view().table.Len()-1)
	}
	n.changes.note(n, members, active)
}

// swapRing returns the new ring, or nil if there is none.
func (n *Node) swapRing(members []membership.Member, others []string) *ring {
	n.building.Lock()
	defer n.building.Unlock()
	prev := n.view()
	if prev.left {
		return nil
	}
	n.invalidations.SetMembers(others)
	n.noteMembersLocked(members)
	r := newRing(prev, n.self, members, clock.Now())
	if r.table.Digest() == prev.table.Digest() {
		return nil
	}
	n.current.Store(r)
	if prev.self >= 0 { // otherwise this process held no entries
		n.moves.ringChanged(prev.table)
	}
	return r
}

// findOut connects to a member that gossip has lost, unless it has left. If it refuses the connection, it is dead,
// and rescue follows: this process may not have sent it any request since its death. If it says that it is leaving or
// has left, this process has missed the announcement (TestNodeThatSaysItHasLeftIsNoFailure).
func (n *Node) findOut(url string, boot uint64) {
	if _, left := (*inside)(n).Departed(url); left {
		return
	}
	resp, err := n.requests.Call(n.ctx, url, &wire.Request{Op: &wire.Request_Members{Members: &wire.Members{}}})
	refused, ok := errors.AsType[*wire.RefusedError](err)
	hasLeft := ok && refused.Status == wire.Status_DRAINING && (refused.Boot == boot || refused.Boot == 0)
	isLeaving := func(m *wire.Member) bool { return m.GetBoot() == boot && m.GetState() == wire.State_LEAVING }
	if g := n.gossiping(); g != nil && (hasLeft || slices.ContainsFunc(resp.GetList(), isLeaving)) {
		g.NoteDeparture(url, boot)
	}
}

// maxFormerTokens is how many tokens of former members are remembered: more than a cluster is designed for
// (arbitrary).
const maxFormerTokens = 256

// noteMembersLocked forgets the failures of members that are new or have restarted, syncs with
// them, and forgets the peers that are gone.
func (n *Node) noteMembersLocked(members []membership.Member) {
	boots := make(map[string]uint64, len(members))
	for _, m := range members {
		boots[m.URL] = m.Boot
		if boot, known := n.boots[m.URL]; m.URL != n.self.URL && (!known || boot != m.Boot) {
			n.sender().Renew(m.URL)
			n.invalidations.PeerJoined(m.URL)
			n.forgetUnable(m.URL)
		}
		delete(n.removed, m.URL)
		n.tokens[m.URL] = m.Token
	}
	for url := range n.tokens { // some former members still answer: those that leave, and those that are cut off
		if len(n.tokens) <= len(members)+maxFormerTokens {
			break
		}
		if _, stays := boots[url]; !stays {
			delete(n.tokens, url) // any
		}
	}
	if n.gossiping() == nil { // gossip remembers departures itself
		for url := range n.boots {
			if _, stays := boots[url]; !stays {
				n.removed.Add(url, clock.Now())
			}
		}
	}
	for url, boot := range n.boots {
		if _, stays := boots[url]; !stays && !n.requests.IsDead(url) {
			n.asMember(func() { n.findOut(url, boot) })
		}
	}
	n.members, n.boots = members, boots
	known := func(peer string) bool { _, known := boots[peer]; return known }
	n.sender().Retain(known)
	n.invalidations.Retain(known)
	n.moves.retain(known)
}
