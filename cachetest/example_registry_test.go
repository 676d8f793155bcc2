package cachetest_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/cachetest"
)

// A test of a service that finds its peers in etcd or Consul. A killed process
// stays on the list until its lease expires, and Remove says so meanwhile.
func ExampleNewRegistryCluster() {
	TestRemoveIsPartialUntilLeaseExpires := func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			cluster := cachetest.NewRegistryCluster(t, 3, nil)
			load := func(_ context.Context, id string) (string, time.Duration, error) {
				return "user " + id, time.Minute, nil
			}
			users := cachetest.Caches(cluster, "users", load, nil)
			cluster.Kill(2)
			var partial *peercache.PartialError
			if err := users[0].Remove(t.Context(), "42"); !errors.As(err, &partial) {
				t.Errorf("Remove right after the kill = %v, want a PartialError", err)
			}
			cluster.Converge()
			if err := users[0].Remove(t.Context(), "42"); err != nil {
				t.Errorf("Remove after the lease has expired = %v", err)
			}
		})
	}
	_ = TestRemoveIsPartialUntilLeaseExpires // go test calls it
}
