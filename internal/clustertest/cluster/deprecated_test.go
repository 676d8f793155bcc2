package cluster_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/cachetest"
	"github.com/peercache/peercache/internal/clustertest"
)

func TestHotTTLAppliesUnlessCopyTTLIsSet(t *testing.T) {
	for _, c := range []struct {
		hotTTL, copyTTL time.Duration
		want            time.Duration // how long a copy is served
	}{
		{3 * time.Second, 0, 3 * time.Second},
		{time.Minute, 0, time.Minute},
		{-1, 0, 0},
		{time.Minute, 3 * time.Second, 3 * time.Second},
		{-1, 3 * time.Second, 3 * time.Second},
		{time.Minute, -1, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			cluster := cachetest.NewCluster(t, 2)
			cache := cachetest.Caches(cluster, "c", clustertest.ValueOf, &peercache.Options{HotTTL: c.hotTTL, CopyTTL: c.copyTTL})[0]
			key := clustertest.OwnedBy(t, cluster, cache, "k", 1)
			clustertest.WantValue(t, cache, key)
			time.Sleep(c.want * 9 / 10) // entries expire up to 5 % early
			_, before := cache.Peek(key)
			time.Sleep(c.want * 2 / 10)
			_, after := cache.Peek(key)
			if before != (c.want > 0) || after {
				t.Errorf("HotTTL %v, CopyTTL %v: copy served before %v: %t, and after: %t", c.hotTTL, c.copyTTL, c.want, before, after)
			}
		})
	}
}

// TestDeprecatedStatsEqualCurrentOnes has all fields. This test shows that callers get them.
func TestCachesAndNodesFillDeprecatedStats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := cachetest.NewCluster(t, 2)
		cache := cachetest.Caches(cluster, "c", clustertest.ValueOf, nil)[0]
		key := clustertest.OwnedBy(t, cluster, cache, "k", 1)
		for range 3 {
			clustertest.WantValue(t, cache, key)
		}
		if got := cache.Stats().HotHits; got != 2 {
			t.Errorf("HotHits = %d, want 2", got)
		}
		if err := cache.Remove(t.Context(), key); err != nil {
			t.Fatal(err)
		}
		if got := cluster.Node(0).Stats().Records; got != 1 {
			t.Errorf("Records = %d, want 1", got)
		}
	})
}
