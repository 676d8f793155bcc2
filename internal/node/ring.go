package node

import (
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/lifecycle"
	"github.com/peercache/peercache/internal/membership"
	"github.com/peercache/peercache/internal/ring"
)

// How the members of a cluster become the node's ring. Package internal/ring has the ring itself, which never changes.

// A currentRing holds the ring that is in use, and with it the stage of the node. Readers take no lock.
type currentRing struct {
	ring     atomic.Pointer[ring.Ring]
	building sync.Mutex // held while the next ring is built and stored, which takes milliseconds
}

func newCurrentRing(self membership.Member) *currentRing {
	c := new(currentRing)
	c.ring.Store(ring.First(ringNode(self)))
	return c
}

func (c *currentRing) load() *ring.Ring       { return c.ring.Load() }
func (c *currentRing) stage() lifecycle.Stage { return c.ring.Load().Stage }

// owners returns the nodes of the ring, or none once this node has given up its keys.
func (c *currentRing) owners() []consistenthash.Node {
	r := c.load()
	if r.Stage.HasGivenUpKeys() || r.Stage == lifecycle.LeftLast {
		return nil
	}
	return r.Table.Nodes()
}

// pointer returns where the ring is stored, so that a cache hit can read it without a call.
func (c *currentRing) pointer() *atomic.Pointer[ring.Ring] { return &c.ring }

// lock returns the current ring. Until unlock, only the caller can replace it, with storeLocked.
func (c *currentRing) lock() *ring.Ring {
	c.building.Lock()
	return c.ring.Load()
}

func (c *currentRing) storeLocked(r *ring.Ring) { c.ring.Store(r) }
func (c *currentRing) unlock()                  { c.building.Unlock() }

// A ringBuilder builds a new ring whenever the members change, and tells the other parts of the node who came and went.
// The members come from gossip, from SetPeers or, after the node has left, from a peer.
type ringBuilder struct {
	self          membership.Member
	logger        *slog.Logger
	current       *currentRing
	stages        *stageOwner
	roster        *roster
	discovery     *discovery
	senders       *senders
	failures      *peerFailures
	caches        *engine.Caches
	invalidations *invalidation.Protocol
	changes       *memberLog

	installed  atomic.Bool // see knowsPeers
	wasActive  atomic.Bool // see hasBeenActive
	ready      chan struct{}
	closeReady sync.Once
}

// knowsPeers reports whether gossip or SetPeers has ever told the node the members.
func (b *ringBuilder) knowsPeers() bool { return b.installed.Load() }

// hasBeenActive reports whether the node has ever been an active member.
func (b *ringBuilder) hasBeenActive() bool { return b.wasActive.Load() }

// whenReady returns the channel of [Node.Ready].
func (b *ringBuilder) whenReady() <-chan struct{} { return b.ready }

// install builds the ring of the members that gossip or SetPeers has named. First it makes the node a non-member if it
// is still joining or another process has its URL, and otherwise a member, unless the node has begun to leave.
func (b *ringBuilder) install(members []membership.Member) {
	others := make([]string, 0, len(members))
	active, joining, yields := false, false, false
	for _, m := range members {
		switch {
		case m.URL != b.self.URL:
			others = append(others, m.URL)
		case m.Boot != b.self.Boot && m.Boot != 0:
			yields = true
			others = append(others, m.URL)
		case m.State == membership.Active:
			active = true
		case m.State == membership.Joining:
			joining = len(members) > 1 // the other members may not send this process their invalidations yet
		}
	}
	if yields || joining {
		b.stages.apply(lifecycle.Excluded)
	} else {
		b.wasActive.Store(b.wasActive.Load() || active)
		b.stages.apply(lifecycle.Included)
	}
	b.installed.Store(true)
	if r := b.swap(members, others); r != nil {
		b.logger.Debug("peercache: new ring", "version", r.Version, "n", r.Table.Len())
	}
	if g := b.discovery.gossiping(); active && (g == nil || g.Known()) && b.becomeReady() {
		message, peers := "peercache: this node is ready", b.current.load().Table.Len()-1
		if peers == 0 {
			message += ", and alone so far"
		}
		b.logger.Info(message, "url", b.self.URL, "peers", peers)
	}
	b.changes.note(members, active)
}

// becomeReady closes the channel of [Node.Ready], and reports whether it was still open.
func (b *ringBuilder) becomeReady() (first bool) {
	b.closeReady.Do(func() {
		close(b.ready)
		first = true
	})
	return first
}

// swap builds the ring of the members, and makes it the current ring if the two differ: each new version makes the
// caches check their entries again. others are the URLs of the members without this process. swap returns the new ring,
// or nil if the ring stays.
func (b *ringBuilder) swap(members []membership.Member, others []string) *ring.Ring {
	prev := b.current.lock()
	defer b.current.unlock()
	if prev.Stage == lifecycle.LeftLast {
		return nil
	}
	before, now := b.roster.replace(members, b.discovery.gossiping() == nil)
	b.invalidations.SetMembers(others)
	b.welcomeLocked(before, now)
	b.forgetLocked(before, now)
	var nodes []consistenthash.Node
	for _, m := range members {
		if m.State == membership.Active {
			nodes = append(nodes, ringNode(m))
		}
	}
	r := prev.Next(ringNode(b.self), nodes, clock.Now())
	if r.Table.Digest() == prev.Table.Digest() {
		r = nil
	} else {
		b.current.storeLocked(r)
		b.caches.Mover().RingChanged()
	}
	for url, boot := range now {
		b.caches.Mover().Met(url, boot)
	}
	return r
}

// welcomeLocked forgets the failures of the members that are new or have restarted, and syncs with those members. before
// and now have the boot IDs of the members, by URL.
func (b *ringBuilder) welcomeLocked(before, now map[string]uint64) {
	for url, boot := range now {
		if was, known := before[url]; url != b.self.URL && (!known || was != boot) {
			b.senders.transport().Renew(url)
			b.invalidations.PeerJoined(url)
			b.caches.Renew(url)
		}
	}
}

// forgetLocked begins to find out what has happened to the members that are gone, and drops what the transport and the
// invalidation protocol keep for them.
func (b *ringBuilder) forgetLocked(before, now map[string]uint64) {
	known := func(peer string) bool { _, known := now[peer]; return known }
	for url, boot := range before {
		if !known(url) {
			b.failures.memberGone(url, boot, len(now))
		}
	}
	b.senders.transport().Retain(known)
	b.invalidations.Retain(known)
}

// meet makes the node send all its invalidations to joining peers from now on. The next ring, which has those peers,
// comes up to 200 ms later, and by then they may hold entries.
func (b *ringBuilder) meet(urls []string) {
	b.current.lock() // only one call of SetMembers may run at a time
	defer b.current.unlock()
	others := slices.Clone(b.invalidations.Members())
	known := len(others)
	for _, url := range urls {
		if url != b.self.URL && !slices.Contains(others, url) {
			others = append(others, url)
		}
	}
	if len(others) > known {
		b.invalidations.SetMembers(others)
	}
}

func ringNode(m membership.Member) consistenthash.Node {
	return consistenthash.Node{ID: m.URL, Zone: m.Zone, Weight: m.Weight}
}
