package cachetest

// The service registry of NewRegistryCluster. It behaves as etcd does with the
// Follow of module discovery/etcd: each node has a lease that it must renew,
// and the list is the nodes whose leases have not expired.

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/peercache/peercache"
)

const (
	// leaseTTL is how long a node stays listed without a renewal. It is the
	// default of discovery/etcd and discovery/consul.
	leaseTTL = 10 * time.Second

	// maxVisitInterval is the longest time between two visits of a node to the
	// registry. The intervals are random, so the nodes learn of a change at
	// different times. A watch of etcd is faster, and one of Consul slower.
	maxVisitInterval = 100 * time.Millisecond

	// keepPeersFor is how long a node removes no peer after it has found its own
	// lease expired: the peers may have lost theirs in the same outage. It is the
	// time of discovery/etcd.
	keepPeersFor = 2 * leaseTTL
)

// A registry lists the nodes of a cluster, and runs a follower for each.
type registry struct {
	ctx       context.Context // ends the followers
	cancel    context.CancelFunc
	followers sync.WaitGroup

	mu     sync.Mutex                   // guards leases
	leases map[peercache.Peer]time.Time // when each expires
}

func newRegistry() *registry {
	r := &registry{leases: map[peercache.Peer]time.Time{}}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	return r
}

// follow gives a member its first list, and keeps that list up to date until
// the member leaves or the registry is stopped. A member that cannot reach the
// registry begins alone.
func (r *registry) follow(m *member) error {
	f := &follower{registry: r, member: m}
	peers := map[peercache.Peer]bool{m.node.Self(): true}
	if m.host.reachesRegistry() {
		peers = r.renew(m.node.Self())
		f.expires = time.Now().Add(leaseTTL)
	}
	if err := f.setPeers(peers); err != nil {
		return err
	}
	f.joinRefusal = fmt.Sprint(m.node.Join(r.ctx))
	r.followers.Go(f.run)
	return nil
}

// renew lists a node for leaseTTL from now, and returns all listed nodes.
func (r *registry) renew(node peercache.Peer) map[peercache.Peer]bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	r.leases[node] = now.Add(leaseTTL)
	listed := make(map[peercache.Peer]bool, len(r.leases))
	for peer, expires := range r.leases {
		if now.Before(expires) {
			listed[peer] = true
		}
	}
	return listed
}

// remove takes a node off the list at once.
func (r *registry) remove(node peercache.Peer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.leases, node)
}

// stop ends the followers. The nodes keep the lists that they have.
func (r *registry) stop() {
	r.cancel()
	r.followers.Wait()
}

// A follower keeps one node listed, and passes each change of the list to that
// node. Only its own goroutine uses it.
type follower struct {
	registry *registry
	member   *member

	peers       map[peercache.Peer]bool // the node's list
	expires     time.Time               // of the node's lease
	keepUntil   time.Time               // see keepPeersFor
	joinRefusal string                  // see isLeaving
}

func (f *follower) run() {
	timer := time.NewTimer(rand.N(maxVisitInterval))
	defer timer.Stop()
	for {
		select {
		case <-timer.C:
		case <-f.registry.ctx.Done():
			return
		}
		reaches := f.member.host.reachesRegistry()
		if f.isLeaving() {
			if reaches {
				f.registry.remove(f.member.node.Self())
			}
			return
		}
		if reaches {
			f.visit()
		}
		timer.Reset(rand.N(maxVisitInterval))
	}
}

// isLeaving reports whether the node's Leave was called. A service deregisters
// at that moment, and not after the handoff, when Peers becomes empty. No method
// of a node tells that moment, but Join, which always fails after SetPeers,
// gives another reason from then on (TestRegistryDropsNodeWhileItStillHandsOff).
// SetPeers would tell too, but so many calls of it are unlike any real registry.
func (f *follower) isLeaving() bool {
	node := f.member.node
	return fmt.Sprint(node.Join(f.registry.ctx)) != f.joinRefusal || len(node.Peers()) == 0
}

// visit renews the node's lease, and gives the node the list if it has changed.
func (f *follower) visit() {
	now := time.Now()
	if !now.Before(f.expires) {
		f.keepUntil = now.Add(keepPeersFor)
	}
	f.expires = now.Add(leaseTTL)
	peers := f.registry.renew(f.member.node.Self())
	if now.Before(f.keepUntil) {
		maps.Copy(peers, f.peers)
	}
	if !maps.Equal(peers, f.peers) {
		_ = f.setPeers(peers) // fails only if Leave was called just now, which the next round notices
	}
}

func (f *follower) setPeers(peers map[peercache.Peer]bool) error {
	f.peers = peers
	return f.member.node.SetPeers(slices.Collect(maps.Keys(peers))...)
}

// reachesRegistry reports whether the host's node can talk to the registry,
// which belongs to the group of nodes that Partition did not name.
func (h *host) reachesRegistry() bool {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	return !h.killed && !h.paused && h.group == 0 && h.link.loss < 1
}
