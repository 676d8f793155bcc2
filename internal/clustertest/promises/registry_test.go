package promises_test

import (
	"testing"
	"time"

	"github.com/peercache/peercache/cachetest"
	"github.com/peercache/peercache/internal/clustertest"
)

// The new process has never known the one that has left, but the others still name it in their acknowledgements.
func TestRemoveOfNewProcessDoesNotWaitForItsPredecessor(t *testing.T) {
	clustertest.EachDiscovery(t, func(t *testing.T, discovery clustertest.Discovery) {
		c, l := discovery.NewCluster(t, 3), new(versionedOrigin)
		cachetest.Caches(c, "c", l.load, nil)
		time.Sleep(2 * time.Second)
		if err := c.Node(2).Leave(t.Context()); err != nil {
			t.Fatal(err)
		}
		c.Kill(2) // its process exits
		added := c.Add()
		if err := cachetest.Caches(c, "c", l.load, nil)[added].Remove(t.Context(), "k"); err != nil {
			t.Errorf("Remove = %v, want nil", err)
		}
	})
}
