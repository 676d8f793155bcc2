package peercache

import "context"

// Leave takes this process out of the cluster, and hands off its cached entries to the other
// processes. Call it when the process shuts down. It works in three steps, during which the caches
// remain usable:
//
//  1. It tells the peers that the process is leaving.
//  2. It [hands off] the entries, with no limit on their number or size. The handoff stops shortly
//     before the deadline of ctx, or if the peers accept nothing for 5 seconds. That is not an
//     error, but [NodeStats].LeftBehind counts the entries that were not handed off.
//  3. It waits until all peers confirm that they no longer need this process. If a peer does not
//     confirm, or if the node uses SetPeers, the node keeps answering for 2 more seconds.
//
// If a new process has just contacted the node, step 3 first waits up to 3 seconds to learn the URL
// of that process, so that it can be told too.
//
// Give Leave a new context, with a timeout if the process has limited time to stop. If ctx ends
// during Leave, Leave returns ctx.Err(). Use a deadline rather than cancellation, because Leave
// plans its steps around the deadline. After a cancellation, the peers may mistake the leave for a
// failure.
//
// Do not pass a context that has already ended, such as the context of signal.NotifyContext after
// the signal. The node then stops at once and hands off nothing. Later Gets call the loader, and
// Set and Remove return a [*PartialError].
//
// A second call of Leave waits for the first. Its context has the same effects as the first call's,
// both if it ends during the leave and if it has already ended.
//
// With [Node.SetPeers], the peers may take this process off their lists before it hands off its
// entries. If a Get then reaches a key's new owner before the entry does, the key is loaded again.
// A cache that has no loader asks the leaving process for the value instead, and waits briefly for
// the answer.
//
// SetPeers fails once Leave has been called, so the leaving process may keep contacting peers that
// have already exited. Its Gets can then miss values that exist, and its Sets and Removes can fail.
//
// After Leave, the node no longer answers peers, but the service can finish its last requests. Each
// Get asks the process that owns the key, and nothing is kept in memory. Set, Remove, RemovePrefix
// and Clear [still reach all members], including members that joined later.
//
// For those last requests, at least one of the process's former peers must still be a member. Once
// they have all stopped, Remove can fail, or return nil without reaching new processes. If this
// process was the last member, its caches keep working on their own, but they no longer receive
// Removes and so may serve removed values.
//
// Gossip's timers end within 2 seconds after Leave, and running loads end within
// [Options].LoadTimeout. From then on, the node has no goroutines and no connections between calls.
// The one exception is a request for the list of members, which may outlive its caller by 1.25
// seconds.
//
// Leave logs a warning if this process set or removed keys and no other process learned of those
// changes, for example because the seeds given to Join are wrong.
//
// [still reach all members]: https://github.com/peercache/peercache/blob/main/docs/guarantees.md#promise-8
// [hands off]: https://github.com/peercache/peercache/blob/main/docs/guarantees.md#promise-13
func (n *Node) Leave(ctx context.Context) error { return n.core.Leave(ctx) }
