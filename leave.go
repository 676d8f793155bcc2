package peercache

import "context"

// Leave takes this process out of the cluster, and hands off its entries to the other processes. Call it when the
// process shuts down.
//
// Give Leave a new context, with a timeout if the process has limited time to stop. Leave takes three steps, and the
// caches keep working meanwhile:
//
//   - It tells the peers that the process is leaving.
//   - It [hands off] the entries. There is no limit on their number or size. The handoff stops shortly before the
//     deadline of ctx, or if the peers accept nothing for 5 seconds. That is not an error: see [NodeStats].LeftBehind.
//   - It waits until all peers have confirmed that they no longer need this process. If a new process has just
//     contacted the node, it first waits up to 3 seconds until it has the URL of that process, so that it can tell it
//     too. If a process does not confirm, or if the node uses SetPeers, the node goes on answering for 2 more seconds.
//
// If ctx ends during Leave, Leave returns ctx.Err(). Limit it by a deadline, for which Leave plans: after a cancel, the
// peers may take the leave for a failure. Do not pass a context that has already ended, such as the context of
// signal.NotifyContext after the signal. The node then stops at once and hands off nothing. Later Gets call the loader,
// and Set and Remove return a [*PartialError]. A second Leave waits for the first, and its context has the same two
// effects.
//
// After Leave, the node no longer answers peers, but the service can finish its last requests. Each Get asks the key's
// owner, and nothing is kept in memory. Set, Remove, RemovePrefix and Clear [still reach all members], including
// members that have joined since. If this process was the last member, its caches continue alone.
//
// The timers of gossip end within 2 seconds after Leave, and running loads within LoadTimeout. From then on, the node
// has no goroutine and no connection between calls, except that a request for the list of members may outlive its
// caller by 1.25 seconds.
//
// Leave logs a warning if this process has set or removed keys and no other process has heard of it, for example
// because the seeds are wrong.
//
// [still reach all members]: https://github.com/peercache/peercache/blob/main/docs/guarantees.md#promise-8
// [hands off]: https://github.com/peercache/peercache/blob/main/docs/guarantees.md#promise-13
func (n *Node) Leave(ctx context.Context) error { return n.core.Leave(ctx) }
