package peercache

import (
	"fmt"
	"maps"
	"slices"

	"github.com/peercache/peercache/internal/address"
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
