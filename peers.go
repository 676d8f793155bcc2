package peercache

import (
	"fmt"
	"maps"
	"slices"

	"github.com/peercache/peercache/internal/base/address"
	"github.com/peercache/peercache/internal/membership"
)

// This file lets a program tell a node who its peers are, for example from a service registry. It
// is the alternative to gossip (gossip.go), with which the processes find each other and detect
// failures themselves. With a list, a process remains a member until the program takes it off the
// list.

// A Peer describes one process of a cluster. [Node.Peers] returns the current members as Peers, and
// [Node.SetPeers] takes a list of them.
type Peer struct {
	URL    string // the URL that the process passes to NewNode
	Zone   string // the process's NodeOptions.Zone; may be ""
	Weight int    // the process's NodeOptions.Weight; 0 means 1
}

// SetPeers gives the node the list of all processes of the cluster, including this one. Use it
// instead of [Node.Join] if your platform or a service registry knows all processes. Call it again
// whenever the list changes. All processes should get the same list.
//
// Keep the list [up to date], because [a dead process on the list] makes Removes fail. Stop a
// process's traffic before you take it off the list, because [an unlisted process] may serve
// removed values.
//
// If a process keeps running after you take it off the others' lists, keep calling its SetPeers,
// with the current members and the process itself. A Remove that reaches it also waits for every
// process on its list. If one of those hangs or has vanished, Removes fail until the unlisted
// process stops or gets a new list.
//
// Two setups need Join instead:
//
//   - A restart passes the listening socket from the old process to the new one. With SetPeers,
//     only one process at a time may use a URL.
//   - The processes are behind a proxy or a sidecar, where even a graceful stop can make Removes
//     fail. Take the seeds for Join from your registry.
//
// If the node's own host name cannot be resolved yet, SetPeers waits for it as Join does. It does
// not wait for the node's first sync, in which the node catches up on its peers' recent Sets and
// Removes. That takes a few round trips. Instead, a [Cache.Set] of a key that this process owns
// waits for the sync, usually for a second at most. Such a Set can therefore miss a deadline of
// only a few round trips, even if it was called in another process.
//
// Gets also wait for the first sync, for up to 0.2 seconds. If the sync is slow, a Set of a key that
// this process owns may store nothing. If the first list names only this process, the sync happens
// when a later list adds peers, and may drop values that were set in the meantime.
//
// Until its peers list it, a new process receives their Removes only once it has reached one of them.
// That holds even if it has the URL of a former member.
//
// If no peer can reach this process, it logs a warning within 15 seconds.
//
// If all peers of this process are killed, it may consider itself [cut off] for as long as its list
// names them, and its Removes fail for that long. It may stay cut off even after you take them off
// the list, if their URLs neither answer nor refuse connections.
//
// SetPeers returns an error in the following cases, and the last valid list stays in use:
//
//   - The list is empty, as it may be after a failed lookup.
//   - A peer is malformed, or is listed twice.
//   - This process is not in the list. With such a list, it would refuse the requests of the other
//     processes.
//   - [NodeOptions].Serve is set, and the node cannot listen at its URL.
//   - The node has none of Secret, TLS and Insecure. This is an error even on loopback, because
//     without gossip the node has no other way to tell its peers from unauthenticated clients.
//   - Join or Leave was called before.
//
// Moving a cluster [from SetPeers to gossip] takes three deploys. If the cluster uses neither
// Secret nor TLS, expect Removes to fail during the deploy that switches to [Node.Run], because the
// new processes reject requests from the old ones.
//
// [up to date]: https://github.com/peercache/peercache/blob/main/docs/setpeers.md
// [a dead process on the list]: https://github.com/peercache/peercache/blob/main/docs/setpeers.md#when-a-process-is-dead-or-unreachable
// [cut off]: https://github.com/peercache/peercache/blob/main/docs/guarantees.md#a-process-that-is-cut-off
// [from SetPeers to gossip]: https://github.com/peercache/peercache/blob/main/docs/platforms.md#from-setpeers-to-gossip
// [an unlisted process]: https://github.com/peercache/peercache/blob/main/docs/setpeers.md#when-an-unlisted-process-still-has-traffic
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
	if self := n.Self().URL; !seen[self] {
		return fmt.Errorf("peercache: SetPeers: this node, %s, is not among the peers %q; the last good list stays",
			self, slices.Sorted(maps.Keys(seen)))
	}
	return n.core.SetPeers(members)
}

// HasJustLeft reports whether the peer at url announced within the last 10 seconds that it is
// leaving. A process that uses [Node.SetPeers] sends this goodbye during [Node.Leave], once it has
// handed off its entries and no longer serves from memory.
//
// HasJustLeft is meant for code that feeds SetPeers from a service registry. If many peers vanish
// from the registry at once, the registry may have lost its state, so such code may keep them on
// its list for a while. HasJustLeft tells it which of them it can drop at once, so that no Removes
// fail during a blue/green deploy.
//
// Drop a peer only if it is also missing from the registry. A new process may already be serving at
// the same URL, and HasJustLeft turns false only when that process connects to this one, or is
// listed anew. For the same reason, a goodbye has no other effect: the peer stays in [Node.Peers],
// and Removes wait for it, until SetPeers drops it.
//
// A false result does not mean that the peer is alive. A goodbye can be lost, and a process that
// crashes or runs v0.9.0 or earlier sends none. The result is always false if the node uses gossip,
// or if the URL is unknown or malformed.
func (n *Node) HasJustLeft(url string) bool {
	u, err := address.Normalize(url)
	return err == nil && n.core.HasJustLeft(u.String())
}
