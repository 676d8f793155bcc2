package peercache

import (
	"fmt"
	"maps"
	"slices"

	"github.com/peercache/peercache/internal/address"
	"github.com/peercache/peercache/internal/membership"
)

// A Peer describes one node of a cluster. [Node.Peers] returns the current ones, and [Node.SetPeers] takes a list.
type Peer struct {
	URL    string // the URL at which other nodes reach it, which also identifies it
	Zone   string // its rack or availability zone, as in NodeOptions.Zone; may be ""
	Weight int    // its share of the keys relative to other nodes, 1 to 100; 0 means 1
}

// SetPeers gives the node the list of all nodes of the cluster, including itself. Use it instead of [Node.Join] if your
// platform or a service registry knows all processes. Call it again whenever the list changes. All nodes should get the
// same list.
//
// SetPeers needs Secret, TLS or Insecure in [NodeOptions], even on loopback: without gossip, the node has no other way
// to tell its peers from outsiders. If the node's own host name cannot be resolved yet, SetPeers waits for that as Join
// does.
//
// SetPeers returns an error in these cases, and the last valid list stays in use:
//
//   - The list is empty, as it may be after a failed lookup.
//   - A peer is malformed, or is listed twice.
//   - This node is not in the list. It would then refuse the requests of the other nodes.
//   - The node has NodeOptions.Serve, and cannot listen at its URL.
//   - The node has none of Secret, TLS and Insecure.
//   - Join or Leave was called before.
//
// Only one process at a time may use a URL. A restart in which the old process passes its listening socket to the new
// one needs Join, because the two processes find each other by gossip.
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
