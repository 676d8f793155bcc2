package peercache

import (
	"fmt"
	"maps"
	"slices"

	"github.com/peercache/peercache/internal/base/address"
	"github.com/peercache/peercache/internal/membership"
)

// A Peer describes one process of a cluster. [Node.Peers] returns the current members, and [Node.SetPeers] takes a
// list.
type Peer struct {
	URL    string // as in NewNode
	Zone   string // as in NodeOptions.Zone; may be ""
	Weight int    // as in NodeOptions.Weight; 0 means 1
}

// SetPeers gives the node the list of all processes of the cluster, including this one. Use it instead of [Node.Join]
// if your platform or a service registry knows all processes. Call it again whenever the list changes. All processes
// should get the same list.
//
// If the node's own host name cannot be resolved yet, SetPeers waits for it as Join does. It does not wait for the
// first sync with the peers, which takes some round trips. A [Cache.Set] of a key that this process owns waits for that
// sync instead, usually for a second at most. So a Set, also of a peer, can miss a deadline of only a few round trips.
//
// Keep the list [up to date]: [a dead process on the list] makes Removes fail. Only one process at a time may use a
// URL, so a restart in which the old process passes its listening socket to the new process needs Join.
//
// Behind a proxy or a sidecar, even a graceful stop can make Removes fail, so use Join there, with seeds from your
// registry. Stop a process's traffic before you take it off the list: [an unlisted process] may serve removed values.
//
// SetPeers returns an error in these cases, and the last valid list stays in use:
//
//   - The list is empty, as it may be after a failed lookup.
//   - A peer is malformed, or is listed twice.
//   - This process is not in the list. It would then refuse the requests of the other processes.
//   - The node has Serve, and cannot listen at its URL.
//   - The node has none of Secret, TLS and Insecure, even on loopback. Without gossip, it has no other way to tell its
//     peers from unauthenticated clients.
//   - Join or Leave was called before.
//
// [up to date]: https://github.com/peercache/peercache/blob/main/docs/guarantees.md#promise-8
// [a dead process on the list]: https://github.com/peercache/peercache/blob/main/docs/guarantees.md#failures
// [an unlisted process]: https://github.com/peercache/peercache/blob/main/docs/guarantees.md#with-setpeers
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

// HasJustLeft reports whether the peer at a URL has said goodbye within the last 10 seconds. A process that uses
// [Node.SetPeers] does that in [Node.Leave], when it has handed off its entries and serves nothing from memory any more.
//
// It is for the adapter of a service registry that distrusts sudden changes. If many peers vanish from the registry at
// once, such an adapter keeps them on its list for a while, because the registry may have lost its state. HasJustLeft tells
// it which of them it can drop at once, so that a blue/green deploy fails no Removes.
//
// Drop a peer only if the registry lacks it too. A new process may already be serving at the same URL, and HasJustLeft
// turns false only when that process connects to this one, or is listed anew. For the same reason, a goodbye changes nothing
// else: the peer stays in [Node.Peers], and Removes wait for it, until SetPeers drops it.
//
// False does not mean that the peer is alive. A goodbye can be lost, and a process that crashes or runs
// v0.9.0 or earlier sends none. With gossip, and for an unknown or malformed URL, the result is always false.
func (n *Node) HasJustLeft(url string) bool {
	u, err := address.Normalize(url)
	return err == nil && n.core.HasJustLeft(u.String())
}
