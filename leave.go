package peercache

import "context"

// Leave takes the node out of the cluster without losing its cached values. Call it when the process shuts down, before
// http.Server.Shutdown. [Node.Run] calls it for you.
//
// Leave tells the peers, and then hands off this node's entries to the nodes that hold them next, the most used first.
// Gets keep working meanwhile. The handoff includes caches that were closed in the last 10 seconds, or are closed while
// it runs. It takes as long as it needs, but stops shortly before ctx's deadline, or if no peer has accepted an entry
// for 5 seconds. That is not an error: a warning and [NodeStats].LeftBehind report how many entries were not handed
// off.
//
// Leave returns when all peers have confirmed that they no longer need this node. If a peer does not confirm, or if the
// node uses SetPeers, the node first goes on answering requests for 2 more seconds. After Leave has returned, the node
// no longer answers peers. Timers of the gossip library end within 2 seconds, and running loads within LoadTimeout.
//
// # After Leave
//
// The node's caches keep working until the process exits, so that the service can finish its last requests. Each Get
// asks the key's owner, and nothing is kept in memory. Set, Remove, RemovePrefix and Clear reach all members, including
// members that have joined since. They return a [*PartialError] for members that do not acknowledge within 2 seconds.
//
// Between such calls the node has no goroutine and no connection, except that a request for the list of members may
// outlive its caller by 1.25 seconds. If this node was the last member, its caches continue alone, and keep values for
// [Options].CopyTTL at most, or for 10 seconds if that is 0.
//
// # Special cases
//
// If ctx ends during Leave, Leave stops waiting and returns ctx's error. If ctx has already ended when Leave is called,
// like that of signal.NotifyContext after the signal, the node stops at once and hands off nothing. It no longer uses
// the cluster: Gets call the loader, and Set, Remove, RemovePrefix and Clear return a [*PartialError]. A second Leave
// waits for the first, and its ctx has the same two effects.
//
// Leave logs a warning if this node has set or removed keys and no other process has heard of it, for example because
// the seeds are wrong. A program that only removes keys should not join at all, but use [Dial].
func (n *Node) Leave(ctx context.Context) error { return n.core.Leave(ctx) }
