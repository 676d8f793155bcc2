package cachetest_test

import (
	"context"
	"maps"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/cachetest"
)

type cell struct{ Row, Column int }

func TestKeyedCachesAreOnPresentAndLaterNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var loads atomic.Int32
		load := func(_ context.Context, k cell) (int, time.Duration, error) {
			loads.Add(1)
			return k.Row * k.Column, time.Hour, nil
		}
		loadMany := func(_ context.Context, keys []cell) (map[cell]int, time.Duration, error) {
			products := make(map[cell]int)
			for _, k := range keys {
				loads.Add(1)
				products[k] = k.Row * k.Column
			}
			return products, time.Hour, nil
		}
		c := cachetest.NewCluster(t, 2)
		cachetest.CachesKeyed(c, "single", load, nil)
		cachetest.CachesKeyedBatch(c, "batch", loadMany, nil)
		c.Add()
		c.Converge()
		all := append(cachetest.CachesKeyed(c, "single", load, nil), cachetest.CachesKeyedBatch(c, "batch", loadMany, nil)...)
		for _, products := range all {
			got, err := products.GetMany(t.Context(), []cell{{2, 3}, {4, 5}})
			if want := (map[cell]int{{2, 3}: 6, {4, 5}: 20}); !maps.Equal(got, want) || err != nil {
				t.Errorf("GetMany in %s = %v, %v, want %v", products.Name(), got, err, want)
			}
		}
		if len(all) != 6 || loads.Load() != 4 {
			t.Errorf("%d caches and %d loads, want 6 and 4", len(all), loads.Load())
		}
	})
}
