package engine

import (
	"context"

	"github.com/peercache/peercache/internal/store"
)

// A cache without a loader has only the values that were Set, or that callers of GetOrLoad have loaded (atcall.go).
// A miss takes the steps of miss.go like any other, so it finds the owner's entry, a replica, or the entry of a previous owner.
// Where the loader would be called, the key is not found, unless a caller of GetOrLoad waits for it.
//
// Such a cache has a fingerprint of its own. So in a deploy that adds the loader, a new process does not take "not found" from an old
// owner, and turns to a stand-in that loads the key.

// HasLoader reports whether the cache has a loader.
func (c *Config) HasLoader() bool { return c.Load != nil }

// startLoads runs new loads, and does not wait for them. Without a loader, and without callers of GetOrLoad, it ends them as
// "not found", which takes no permit, is not counted as a load, and is not stored.
func (m *missPath) startLoads(ctx context.Context, loads []*store.Call) {
	if m.cfg.HasLoader() {
		m.loader.start(ctx, loads)
		return
	}
	for _, load := range loads {
		m.loader.atCall.start(load)
	}
}

// countClusterMiss counts a Get whose call has found no value, in a cache without a loader. Each caller counts its own, also if
// several have shared the call: each of them now has to read the origin.
func (m *missPath) countClusterMiss(r *store.Result) {
	if r.Entry.IsNotFound() && !m.cfg.HasLoader() {
		m.counters.mine().clusterMisses.Add(1)
	}
}
