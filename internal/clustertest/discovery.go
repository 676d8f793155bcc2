package clustertest

import (
	"testing"
	"testing/synctest"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/cachetest"
)

// A Discovery is how the nodes of a test's cluster find their peers.
type Discovery string

// The promises hold with both. docs/guarantees.md names each difference.
const (
	Gossip   Discovery = "gossip"   // Node.Join
	Registry Discovery = "registry" // Node.SetPeers, see cachetest.NewRegistryCluster
)

// EachDiscovery runs a test once with each Discovery, as subtests in bubbles of their own.
func EachDiscovery(t *testing.T, test func(t *testing.T, d Discovery)) {
	t.Helper()
	for _, d := range []Discovery{Gossip, Registry} {
		t.Run(string(d), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(t, d) })
		})
	}
}

// NewCluster is the function [NewCluster] with this Discovery.
func (d Discovery) NewCluster(tb testing.TB, n int) *cachetest.Cluster {
	tb.Helper()
	c := d.NewClusterWith(tb, n, nil)
	c.Jitter(cachetest.All, Jitter)
	return c
}

// NewClusterWith is cachetest.NewClusterWith with this Discovery. Its network has no delays.
func (d Discovery) NewClusterWith(tb testing.TB, n int, options func(i int, opts *peercache.NodeOptions)) *cachetest.Cluster {
	tb.Helper()
	if d == Registry {
		return cachetest.NewRegistryCluster(tb, n, options)
	}
	return cachetest.NewClusterWith(tb, n, options)
}
