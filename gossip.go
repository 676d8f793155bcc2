package peercache

import (
	"context"
	"errors"

	"github.com/peercache/peercache/internal/engine"
)

// Join starts gossip, and makes this process a member of the cluster. Most programs use [Node.Run] instead, which also
// calls [Node.Leave].
//
// seeds are the gossip addresses of other processes, as host:port. The default port is 7946. A DNS name stands for all
// its addresses, and is resolved again for as long as the node runs. One string may list several seeds, separated
// by commas or white space, as an environment variable does. An empty string is an error.
//
// Join normally returns within milliseconds, plus 2 ms for each member if there are more than 16. It tries each seed
// once, for 2 seconds in total or until ctx ends. Members that do not respond delay it by 2 seconds at most. If the
// node's own host name cannot be resolved yet, Join first waits up to 10 seconds for that. Join may return before the
// process is [Node.Ready].
//
// It is not an error if no seed answers: Join logs that and returns nil, and the node keeps trying in the background
// until Leave. So processes may start in any order. Until this process finds the others, it is [a cluster of its own],
// and its Removes reach no other process.
//
// Join returns an error only if waiting would not help. After these errors, the node is as it was before, and you may
// call Join again:
//
//   - A seed is malformed.
//   - Join, SetPeers or Leave was called before.
//   - The node cannot listen at its gossip address or, with Serve, at its URL.
//   - Gossip cannot be protected: the node has TLS but no Secret, or it has a Secret under GODEBUG=fips140=only.
//
// Join also fails if no seed accepts this process, and one of the seeds has a different secret, or only one of the two
// sides has a secret. After this error, the node has left, and cannot join again.
//
// [a cluster of its own]: https://github.com/peercache/peercache/blob/main/docs/guarantees.md#promise-8
func (n *Node) Join(ctx context.Context, seeds ...string) error { return n.core.Join(ctx, seeds) }

// Run joins the cluster, waits until ctx ends, and then leaves within [NodeOptions].LeaveTimeout. It is [Node.Join] and
// [Node.Leave] in one call, for the main function of a service or for an errgroup.
//
// The node answers peers until Run returns, so close the database that your loaders use only after that. [Node.Handler]
// says when to start and stop a server that mounts it.
//
// Run returns nil when the node has left, also if ctx has ended while the node was still joining, or if another
// goroutine has called Leave. If Join fails, Run returns that error at once. If leaving takes longer than LeaveTimeout,
// Run returns context.DeadlineExceeded. It is an error to call Run after the node has left.
func (n *Node) Run(ctx context.Context, seeds ...string) error {
	select {
	case <-n.core.Left():
		return engine.ErrLeft // long ago; if Leave is called meanwhile, this is an orderly end
	default:
	}
	switch err := n.Join(ctx, seeds...); {
	case err == nil, errors.Is(err, engine.ErrLeft), ctx.Err() != nil && errors.Is(err, ctx.Err()):
	default:
		return err
	}
	select {
	case <-ctx.Done():
	case <-n.core.Left():
		return nil
	}
	leaving, cancel := context.WithTimeout(context.WithoutCancel(ctx), n.opts.LeaveTimeout)
	defer cancel()
	return n.Leave(leaving)
}

// GossipAddr returns the node's gossip address as host:port, which other processes can pass to Join as a seed. It
// returns "" before Join, and for a node that uses SetPeers.
func (n *Node) GossipAddr() string { return n.core.GossipAddr() }
