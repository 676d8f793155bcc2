package consul

import (
	"context"
	"fmt"
	"time"

	"github.com/peercache/peercache"
)

// This file gives the node its first list. A node is ready as soon as it has a
// list. If that names only the node itself, its Removes return nil and reach
// nobody, so Consul is asked first.

const (
	// startTimeout is how long the first list may take. A process must start
	// even if Consul hangs (arbitrary: an answer takes milliseconds).
	startTimeout = 3 * time.Second

	// listingWait is how long the first process waits for Consul to list an
	// instance, at least its own. An agent passes a registration on to the
	// servers in the background, normally within milliseconds.
	listingWait = time.Second
)

// start calls SetPeers, which also opens the node's port and detects a node
// that has joined by gossip. If the node already has peers, it keeps them: a
// service may stop Follow and start it again.
func start(ctx context.Context, node *peercache.Node, w *watcher, r *registration) error {
	if isNew(node) && ctx.Err() == nil {
		findPeers(ctx, w, r)
		// A program that does not wait for Ready may have stored values by now.
		// A node whose first list has peers drops all that it holds, but one
		// that begins alone keeps it (TestSetsBeforeReadyAreKept).
		if node.Stats().LogEntries > 0 {
			if err := node.SetPeers(node.Self()); err != nil {
				return fmt.Errorf("peercache: consul: %w", err)
			}
		}
	}
	return w.publish()
}

// isNew reports whether the node has neither a list nor gossip.
func isNew(node *peercache.Node) bool {
	select {
	case <-node.Ready():
		return false
	default:
		return node.GossipAddr() == ""
	}
}

// findPeers fills the view of w, unless Consul fails.
//
// If Consul lists nobody, other processes may be starting and get the same
// answer. So this process registers, and asks again: of any two that do so, at
// least one sees the other. It does not always register first, because its port
// is not open yet, and because it would replace the instance of a running
// process that has the same URL.
func findPeers(ctx context.Context, w *watcher, r *registration) {
	limited, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	w.limiter.next(time.Now()) // these queries count, but are never delayed
	listed, err := w.lookUp(limited, listingWait)
	if err == nil && listed == 0 && ctx.Err() == nil && r.renew(ctx) {
		w.limiter.next(time.Now())
		_, err = w.lookUp(limited, listingWait)
	}
	if err != nil && ctx.Err() == nil {
		w.outage.failed(err)
	}
}
