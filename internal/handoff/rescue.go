package handoff

import (
	"slices"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/base/clock"
	"github.com/peercache/peercache/internal/ring"
)

// This file limits the damage when a peer dies without handing off its entries.
//
// A process keeps local copies of values that it fetched from their owners. Copies are normally
// not handed off, but once the owner is dead they may be all that is left. Each survivor
// therefore sends its copies of the dead peer's entries to the next owners of their keys, where
// they become regular entries.

const (
	// rescueWindow is how long after a peer was dropped from the ring its entries can still be
	// rescued. Any later, this process may have been cut off from more peers than just the dead one
	// (arbitrary).
	rescueWindow = 2 * time.Second

	// maxSyncAttempts is the number of peers that isInSync tries before it gives up (arbitrary).
	maxSyncAttempts = 2
)

// Rescue sends this process's copies of a dead peer's entries to the next owners of their keys,
// which all processes will ask from now on. The copies are as current as the entries were, because
// invalidations reach copies too.
//
// Call it only for a peer that has refused a connection. A peer that is merely silent may be cut
// off, and go on invalidating its keys. For the same reason, Rescue does nothing unless this
// process is in contact with the remaining peers.
//
// A process has at most one copy of each entry, and the keys are spread over all next owners. Thus
// no next owner receives more than the dead peer had, however large the cluster is.
func (m *Mover) Rescue(dead string) {
	// Find a table that still has the dead peer, to learn which slots it owned. If gossip dropped
	// the peer within the last rescueWindow, that is the previous table.
	r, isDead := m.cluster.Rings().Load(), func(n consistenthash.Node) bool { return n.ID == dead }
	table := r.Table
	deadIndex := slices.IndexFunc(table.Nodes(), isDead)
	if deadIndex < 0 && len(r.Recent) > 0 && r.Recent[0].Until > clock.After(clock.Now(), ring.Grace-rescueWindow) {
		table = r.Recent[0].Table
		deadIndex = slices.IndexFunc(table.Nodes(), isDead)
	}
	if deadIndex < 0 || !r.Stage.IsMember() || !isInSync(m.cluster, dead) {
		return
	}
	for _, c := range m.caches() {
		// Replicas already have the dead peer's entries, unless a full cache has evicted them.
		if c.Replicas() > 0 && !c.HasEvicted() {
			continue
		}
		for key := range c.Copies(func(slot int) bool { return table.Owner(slot) == deadIndex }) {
			// The current ring may still list the dead peer first, so ask for two owners.
			next := slices.DeleteFunc(r.Owners(c.Hash(key), 2), func(url string) bool { return url == dead })
			switch {
			case len(next) == 0:
			case r.IsSelf(next[0]):
				c.Adopt(key)
			default:
				m.Send(next[0], c, key, Rescued)
				m.awaitBacklog(next[0])
			}
		}
	}
}

// awaitBacklog waits until the queue of entries for a peer is no longer backlogged.
func (m *Mover) awaitBacklog(peer string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if o := m.outboxes[peer]; o != nil {
		o.awaitBacklogLocked(o.ctx)
	}
}

// isInSync reports whether this process can trust its copies, which requires that it has missed no
// invalidations. It must succeed in syncing with a peer other than the dead one, unless it has no
// such peer. It also must not be fenced, as a process is after a pause until it has caught up.
func isInSync(cluster Cluster, dead string) bool {
	protocol, members := cluster.Protocol(), cluster.Peers().Others()
	others := slices.DeleteFunc(slices.Clone(members), func(peer string) bool { return peer == dead || !cluster.Healthy(peer) })
	synced := slices.ContainsFunc(peersAfter(cluster.Rings().Load().URL, others), func(peer string) bool { return protocol.CatchUp(peer) == nil })
	isLast := len(members) == 0 || len(members) == 1 && members[0] == dead
	return (synced || isLast) && protocol.Fence().CheckIsDown(clock.Now())
}

// peersAfter returns up to maxSyncAttempts peers that follow self in the sorted list, wrapping
// around at the end. All survivors rescue at the same moment, so they must not all sync with the
// same peer.
func peersAfter(self string, sorted []string) []string {
	next, _ := slices.BinarySearch(sorted, self)
	return slices.Concat(sorted[next:], sorted[:next])[:min(len(sorted), maxSyncAttempts)]
}
