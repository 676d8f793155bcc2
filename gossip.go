package peercache

import (
	"context"
	"errors"

	"github.com/peercache/peercache/internal/engine"
)

// Join starts gossip, and makes the node a member of the cluster. Call [Node.Leave] before the process exits, or use
// [Node.Run], which does both. Without [NodeOptions].Serve, a server with [Node.Handler] must be listening before Join.
//
// seeds are the gossip addresses of other nodes, as host:port. The default port is 7946. A DNS name stands for all its
// addresses, and is resolved again for as long as the node runs.
//
// Normally Join returns within milliseconds: an active member connects to this node's URL to check it, and then all
// members start to send the node requests for its keys. Members that do not respond delay Join by 2 seconds at most. If
// there is no active member yet, the node becomes active at once.
//
// # If the cluster cannot be reached
//
// Join tries each seed once, for 2 seconds in total or until ctx ends. It is not an error if no seed answers: Join logs
// that, returns nil, and the node keeps trying in the background until Leave. So all nodes may start at the same time,
// and the first may start alone.
//
// If no seed answers and some time out, a cluster may exist that this node cannot reach yet. Join still returns nil,
// but [Node.Ready] waits until a seed answers, for 10 seconds at most. Seeds that refuse the connection, and names that
// do not exist, cause no such wait.
//
// If the member that checks this node's URL does not find the node there, Join also returns nil, but the node owns no
// keys and is not Ready. It logs a warning once a minute with what the member found instead, and becomes active when
// that is fixed.
//
// If the node's own host name cannot be resolved yet, Join first waits for that, for 10 seconds at most.
//
// # Errors
//
// Join returns an error only if waiting would not help. After these errors, the node is as it was before the call:
//
//   - A seed is malformed.
//   - Join, SetPeers or Leave was called before.
//   - The node cannot listen at its gossip address or, with Serve, at its URL.
//   - Gossip cannot be protected: the node has TLS but no Secret, or it has a Secret under GODEBUG=fips140=only.
//
// Join also fails if no seed accepts this node, and one of them has a different secret. That includes the case that
// only one of the two sides has a secret. After this error the node has left, and cannot join again.
func (n *Node) Join(ctx context.Context, seeds ...string) error { return n.core.Join(ctx, seeds) }

// Run joins the cluster, waits until ctx ends, and then leaves within [NodeOptions].LeaveTimeout. It is [Node.Join] and
// [Node.Leave] in one call, for the main function of a service or for an errgroup.
//
// With NodeOptions.Serve, Run is all that the node needs. Otherwise start the server with [Node.Handler] before Run,
// because peers connect to it. Call http.Server.Shutdown only after Run has returned, because the node answers peers
// while it leaves.
//
// Run returns nil after the node has left in an orderly way, even if ctx ended while the node was still joining. If
// Join fails, Run returns that error at once. If leaving takes longer than LeaveTimeout, Run returns
// context.DeadlineExceeded. If another goroutine calls Leave, Run returns nil when the node has left. If the node had
// left before Run was called, Run returns an error.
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

// GossipAddr returns the node's gossip address as host:port, which other nodes can pass to Join as a seed. It returns
// "" before Join, and for a node that uses SetPeers.
func (n *Node) GossipAddr() string { return n.core.GossipAddr() }
