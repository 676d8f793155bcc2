package cachetest_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/cachetest"
)

// A test with three peers. Each asks for the same user, and the loader runs
// once.
func Example() {
	TestUserIsLoadedOnce := func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			var loads atomic.Int32
			load := func(_ context.Context, id string) (string, time.Duration, error) {
				loads.Add(1)
				return "user " + id, time.Minute, nil
			}
			for _, users := range cachetest.Caches(cachetest.NewCluster(t, 3), "users", load, nil) {
				if u, err := users.Get(t.Context(), "42"); err != nil || u != "user 42" {
					t.Errorf("Get(42) = %q, %v", u, err)
				}
			}
			if n := loads.Load(); n != 1 {
				t.Errorf("loaded %d times, want 1", n)
			}
		})
	}
	_ = TestUserIsLoadedOnce // go test calls it
}

// A test of a batch loader. Each node that owns some of the keys loads them in
// one call.
func ExampleCachesBatch() {
	TestUsersAreLoadedTogether := func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			var calls atomic.Int32
			load := func(_ context.Context, ids []string) (map[string]string, time.Duration, error) {
				calls.Add(1)
				users := make(map[string]string)
				for _, id := range ids {
					users[id] = "user " + id
				}
				return users, time.Minute, nil
			}
			users := cachetest.CachesBatch(cachetest.NewCluster(t, 3), "users", load, nil)
			all, err := users[0].GetMany(t.Context(), []string{"41", "42", "43", "44", "45"})
			if err != nil || len(all) != 5 {
				t.Errorf("GetMany = %v, %v", all, err)
			}
			if n := calls.Load(); n > 3 {
				t.Errorf("%d calls of the loader, want one for each node at most", n)
			}
		})
	}
	_ = TestUsersAreLoadedTogether // go test calls it
}

// A test that kills the owner of a key. Converge waits until the others have
// noticed.
func ExampleCluster_Kill() {
	TestOthersTakeOver := func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			cluster := cachetest.NewCluster(t, 3)
			load := func(_ context.Context, id string) (string, time.Duration, error) {
				return "user " + id, time.Minute, nil
			}
			users := cachetest.Caches(cluster, "users", load, nil)
			for i := range users {
				if users[i].Owner("42") == cluster.Node(i).Self().URL {
					cluster.Kill(i)
				}
			}
			cluster.Converge()
			for _, cache := range users { // the killed node's cache is cut off, and still works
				if u, err := cache.Get(t.Context(), "42"); err != nil || u != "user 42" {
					t.Errorf("Get(42) = %q, %v", u, err)
				}
			}
		})
	}
	_ = TestOthersTakeOver // go test calls it
}

// A test on a network that is not perfect. Delays that vary change the order of
// messages from run to run, so run such a test many times.
func ExampleCluster_Jitter() {
	TestRemoveReachesAllNodes := func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			cluster := cachetest.NewCluster(t, 3)
			cluster.Jitter(cachetest.All, time.Millisecond)
			cluster.Lose(2, 0.01)
			var version atomic.Int32
			load := func(context.Context, string) (int32, time.Duration, error) {
				return version.Load(), time.Minute, nil
			}
			rows := cachetest.Caches(cluster, "rows", load, nil)
			for range 10 {
				want := version.Add(1)
				if err := rows[0].Remove(t.Context(), "42"); err != nil {
					continue // a peer has not acknowledged in time
				}
				for _, cache := range rows {
					if got, err := cache.Get(t.Context(), "42"); err != nil || got != want {
						t.Errorf("Get(42) = %d, %v, want %d", got, err, want)
					}
				}
			}
		})
	}
	_ = TestRemoveReachesAllNodes // go test calls it
}
