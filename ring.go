package peercache

// The ring gives each key an owner among the active members of the cluster. Every node computes it from the members that it
// knows, by the rendezvous hashing of package consistenthash, so all nodes that know the same members agree without
// exchanging a message. This file has what a program can learn of the ring. internal/node/ring.go builds it.

// Ready returns a channel that is closed once the node is an active member of its cluster. From then on, the other
// members ask it for the keys that it owns, and hand off entries to it when they leave. Use the channel in a readiness
// probe, as the example does.
//
// Members that do not respond delay readiness by 2 seconds at most, and [Node.Join] lists the other delays. SetPeers
// closes the channel at once. The channel stays closed after Leave.
func (n *Node) Ready() <-chan struct{} { return n.core.Ready() }

// Peers returns the active members of the cluster, sorted by URL. The list includes this node from the moment it is
// [Node.Ready] until it leaves. Before Join, the list has only this node. After Leave, it is empty.
func (n *Node) Peers() []Peer {
	var peers []Peer
	for _, owner := range n.core.Owners() {
		peers = append(peers, Peer{URL: owner.ID, Zone: owner.Zone, Weight: owner.Weight})
	}
	return peers
}

// Owner returns the URL of the node that owns a key, which is the node that normally loads and stores it. Until this
// process has joined a cluster, that is its own URL. A cache without a node returns "".
func (c *Cache[V]) Owner(key string) string { return c.core.Owner(key) }
