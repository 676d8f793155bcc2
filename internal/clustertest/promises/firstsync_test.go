package promises_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/cachetest"
	"github.com/peercache/peercache/internal/clustertest"
)

// The first sync of a new process brings it the invalidations of the last minute. They must not drop a value that was set after
// them. One key after the other is set while the process starts, so that some Sets meet each step of that sync.
func TestSetAtNewOwnerOutlivesEarlierWrites(t *testing.T) {
	type cache = *peercache.Cache[string]
	earlierWrites := map[string]func(ctx context.Context, c cache, key string) error{
		"Set":            func(ctx context.Context, c cache, key string) error { return c.Set(ctx, key, "old", time.Hour) },
		"Remove":         func(ctx context.Context, c cache, key string) error { return c.Remove(ctx, key) },
		"Remove of many": func(ctx context.Context, c cache, key string) error { return c.Remove(ctx, key, "other") },
		"RemovePrefix":   func(ctx context.Context, c cache, key string) error { return c.RemovePrefix(ctx, key) },
	}
	const keys, newcomer = 100, 2
	keyOf := func(i int) string { return fmt.Sprintf("key-%03d", i) }
	setters := map[string]struct {
		node  int
		delay time.Duration // of the network
	}{
		"a member":              {1, 3 * time.Millisecond},
		"the new process":       {newcomer, 3 * time.Millisecond},
		"a distant new process": {newcomer, 20 * time.Millisecond},
	}
	for name, write := range earlierWrites {
		for by, setter := range setters {
			t.Run(name+", then Set by "+by, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := clustertest.Registry.NewCluster(t, 2)
					cacheOf := cachetest.Each(c, func(node *peercache.Node) cache {
						return peercache.New[string]("c", nil, &peercache.Options{Node: node})
					})
					for i := range keys {
						if err := write(t.Context(), cacheOf(0), keyOf(i)); err != nil {
							t.Fatal(err)
						}
					}
					c.Delay(cachetest.All, setter.delay)
					c.Add()
					// The registry might tell the member only after the sync.
					if err := c.Node(1).SetPeers(c.Node(0).Self(), c.Node(1).Self(), c.Node(newcomer).Self()); err != nil {
						t.Fatal(err)
					}
					var sets sync.WaitGroup
					for i := range keys {
						sets.Go(func() {
							if err := cacheOf(setter.node).Set(t.Context(), keyOf(i), "new", time.Hour); err != nil {
								t.Error(err)
							}
						})
						time.Sleep(time.Millisecond)
					}
					sets.Wait()
					time.Sleep(time.Second)
					for i := range keys {
						if v, err := cacheOf(newcomer).Get(t.Context(), keyOf(i)); v != "new" || err != nil {
							t.Errorf("Get(%s) = %q, %v, want the value of its last Set", keyOf(i), v, err)
						}
					}
				})
			})
		}
	}
}
