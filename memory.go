package peercache

import "github.com/peercache/peercache/internal/base/memlimit"

// This file reports the limits of caches and nodes to package memlimit, which warns if they do not
// fit into the process's container.

// claimMemory registers the limit that the node's caches share, if there is one.
func (n *Node) claimMemory() {
	if n.memory != nil && !n.isSimulated() {
		memlimit.NewClaim(memlimit.Process, n, memlimit.Name{Cluster: n.opts.Cluster}).Set(n.opts.MaxBytes, n.logger)
	}
}

// isSimulated reports whether the node belongs to package cachetest, which marks its log handlers.
// Such a node stands for a process in another container than the test's.
func (n *Node) isSimulated() bool {
	_, ok := n.opts.Logger.Handler().(interface{ SimulatesProcess() })
	return ok
}

// claimMemory registers the cache's limit, unless it has a client or its node's claim covers it.
func (c *Cache[V]) claimMemory(maxBytes int64) {
	if c.client != nil {
		return
	}
	name := memlimit.Name{Cache: c.Name()}
	if n := c.node; n != nil {
		if n.memory != nil || n.isSimulated() {
			return
		}
		name.Cluster = n.opts.Cluster
	}
	c.claim = memlimit.NewClaim(memlimit.Process, c, name)
	c.claim.Set(maxBytes, loggerOf(c.node))
}
