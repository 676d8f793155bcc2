package peercache

import "context"

// Leave takes this process out of the cluster, and hands off its entries to the other processes, so that a rolling
// deploy keeps the cache warm. Call it when the process shuts down, before http.Server.Shutdown. [Node.Run] calls it
// for you.
//
// Give Leave a new context, with a timeout if the process has limited time to stop. The handoff stops shortly before
// the deadline. That is not an error: a warning and [NodeStats].LeftBehind report the entries that stay behind. If ctx
// ends during Leave, Leave returns ctx.Err().
//
// Do not pass a context that has already ended, such as the context of signal.NotifyContext after the signal. The node
// then stops at once and hands off nothing. Later Gets call the loader, and Set and Remove return a [*PartialError].
//
// The caches keep working during and after Leave, so that the service can finish its last requests. After Leave, each
// Get asks the key's owner, and Set and Remove still reach all members. [The reference] has the details.
//
// [The reference]: https://github.com/peercache/peercache/blob/main/docs/reference/nodes.md#leave
func (n *Node) Leave(ctx context.Context) error { return n.core.Leave(ctx) }
