package peercache_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/cachetest"
	"github.com/peercache/peercache/internal/testtier"
)

// The recipe of ExampleCache_Remove_retry.
func TestRepeatedRemovePausesAndEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := cachetest.NewCluster(t, 3)
		var calls atomic.Int32 // of Remove in process 0
		first := c.Node(0)
		cache := cachetest.Each(c, func(node *peercache.Node) *peercache.Cache[string] {
			opts := &peercache.Options{Node: node}
			if node == first {
				opts.OnInvalidate = func(peercache.Invalidation) { calls.Add(1) }
			}
			return peercache.New[string]("roles", nil, opts)
		})(0)
		removeWithin := func(timeout time.Duration) error {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			calls.Store(0)
			return removeUntilAcknowledged(ctx, cache, "gopher")
		}

		c.Pause(2)
		if err := removeWithin(0); !errors.Is(err, peercache.ErrPartial) || calls.Load() != 1 {
			t.Errorf("with a context that has ended: %v after %d calls, want a PartialError after 1", err, calls.Load())
		}
		time.AfterFunc(2500*time.Millisecond, func() { c.Resume(2) })
		if err := removeWithin(time.Minute); err != nil || calls.Load() < 2 {
			t.Errorf("beside a peer that hangs for a while: %v after %d calls, want nil after several", err, calls.Load())
		}

		c.Converge()
		c.Partition([]int{0}, []int{1, 2})
		time.Sleep(time.Minute)
		if err := removeWithin(9500 * time.Millisecond); !errors.Is(err, peercache.ErrPartial) || calls.Load() > 10 {
			t.Errorf("cut off: %v after %d calls, want a PartialError after 10 at most", err, calls.Load())
		}
	})
}

// The recipe of ExampleCache_Remove_dependent, while all processes read.
func TestDependentCacheIsRemovedAfterSource(t *testing.T) {
	testtier.Slow(t)
	for _, lag := range []time.Duration{0, 50 * time.Millisecond} {
		if n := stalePages(t, trial{lag: lag}) + stalePages(t, trial{lag: lag, loadsAtOnce: true}); n > 0 {
			t.Errorf("lag %v: %d stale pages after the recipe", lag, n)
		}
	}
	if stalePages(t, trial{loadsAtOnce: true, wrongOrder: true}) == 0 {
		t.Error("the wrong order leaves no stale page: the test proves nothing")
	}
}

// A trial has the conditions under which a user and its page are removed.
type trial struct {
	lag        time.Duration
	wrongOrder bool

	// loadsAtOnce says that the load of a page needs no request, to previous owners or for the user. Such a request takes as
	// long as the second Remove, and so can hide a wrong order.
	loadsAtOnce bool
}

func stalePages(t *testing.T, how trial) (stale int) {
	t.Helper()
	lag := how.lag
	synctest.Test(t, func(t *testing.T) {
		type service struct{ users, pages *peercache.Cache[string] }
		var version atomic.Int32 // at the replica
		c := cachetest.NewCluster(t, 3)
		c.Delay(cachetest.All, time.Millisecond)
		process := cachetest.Each(c, func(node *peercache.Node) service {
			opts := &peercache.Options{Node: node, OriginLag: lag}
			users := peercache.New("users", peercache.TTL(time.Hour, func(context.Context, string) (string, error) {
				return fmt.Sprint(version.Load()), nil
			}), opts)
			return service{users, newPages(users, opts)}
		})
		if how.loadsAtOnce {
			time.Sleep(2 * time.Minute)
		}
		ctx, stop := context.WithCancel(t.Context())
		var readers sync.WaitGroup
		for i := range 3 {
			readers.Go(func() {
				for ctx.Err() == nil {
					if how.loadsAtOnce {
						_, _ = process(i).users.Get(ctx, "1")
					}
					_, _ = process(i).pages.Get(ctx, "1")
					time.Sleep(time.Millisecond)
				}
			})
		}
		for round := range 6 {
			time.Sleep(200 * time.Millisecond)
			if lag == 0 {
				version.Add(1)
			} else {
				time.AfterFunc(lag-1, func() { version.Add(1) })
			}
			first, second := process(round%3).users, process(round%3).pages
			if how.wrongOrder {
				first, second = second, first
			}
			if err := removeUser(ctx, first, second, "1"); err != nil {
				t.Error(err)
			}
			time.Sleep(lag)
			for i := range 3 {
				if page, _ := process(i).pages.Get(ctx, "1"); page != fmt.Sprintf("<h1>%d</h1>", round+1) {
					stale++
				}
			}
		}
		stop()
		readers.Wait()
	})
	return stale
}
