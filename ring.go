package peercache

// The ring gives each key an owner among the active members of the cluster. Every node computes it from the members that it
// knows, by the rendezvous hashing of package consistenthash, so all nodes that know the same members agree without
// exchanging a message. This file has what a program can learn of the ring. internal/node/ring.go builds it.

// Ready returns a channel that is closed once this process is an active member of its cluster. From then on, it owns
// keys. Use the channel in a readiness probe, as the example does.
//
// SetPeers closes the channel at once. After Join, an active member first connects to this process's URL to check it,
// unless there is no active member yet. That normally takes milliseconds, and longer in these cases:
//
//   - No seed answers, and some seeds time out. A cluster may exist that this process cannot reach yet, so the channel
//     stays open until a seed answers, for 10 seconds at most. Seeds that refuse the connection cause no wait. Outside
//     Kubernetes, neither do names that do not exist.
//   - The process runs in a Kubernetes pod (KUBERNETES_SERVICE_HOST is set), has met no other, and has a DNS name among
//     its seeds, but no seed has its own IP address. The name server may be repeating an old answer, so the channel stays
//     open until the process meets another or is listed. That takes 40 seconds at most, or 5 minutes if the name server
//     fails. A process that gossips on 127.0.0.1 or ::1, as in a test, does not wait.
//   - The cluster is large, or some members do not respond, as described at [Node.Join].
//   - The member that checks the URL does not find this process there. The process then owns no keys until that is
//     fixed, and logs once a minute what the member has found instead. If that has lasted over a second, and a member
//     hangs, the process needs up to 5 seconds more.
//
// While the process waits for its seeds, the log says so, and it warns if it becomes ready alone. Leave ends the wait
// at once.
//
// The channel stays closed after Leave.
func (n *Node) Ready() <-chan struct{} { return n.core.Ready() }

// Peers returns the active members of the cluster, sorted by URL. The list includes this process from the moment it is
// [Node.Ready] until it leaves. Before Join, the list has only this process. After Leave, it is empty.
func (n *Node) Peers() []Peer {
	var peers []Peer
	for _, owner := range n.core.Owners() {
		peers = append(peers, Peer{URL: owner.ID, Zone: owner.Zone, Weight: owner.Weight})
	}
	return peers
}

// Owner returns the URL of the process that owns a key, which normally loads and stores it. Until this process has
// joined a cluster, that is its own URL. A cache without a node returns "".
func (c *Cache[V]) Owner(key string) string { return c.core.Owner(key) }
