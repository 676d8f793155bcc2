package loads_test

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
)

func TestBurstBesideSteadyTrafficIsNotRefused(t *testing.T) {
	for _, shape := range []shape{oneRow, manyRows} {
		t.Run(string(shape), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := mix{shape: shape, nodes: 1, query: 50 * time.Millisecond, traffic: 0.7, burst: 4 * time.Second}
				if got := m.run(t, m.withCaches(t)); got.failed > 0 {
					t.Errorf("%d requests were refused (%v), want none", got.refused, got)
				}
			})
		})
	}
}

// A server gives its requests a generous deadline, but its clients hang up much sooner.
func TestOverloadServesCallersThatCancelBeforeTheirDeadlines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := mix{shape: oneRow, nodes: 1, query: 50 * time.Millisecond, traffic: 1.25, deadline: 30 * time.Second, givesUp: 500 * time.Millisecond}
		if got := m.run(t, m.withCaches(t)); got.served < 0.9 {
			t.Errorf("%.2f of the capacity was served in time, want 0.90", got.served)
		}
	})
}

func TestGetManysThatAreNotLateAreServedInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cache, began := peercache.New("rows", slowly(time.Millisecond), &peercache.Options{MaxLoads: 1}), time.Now()
		var callers sync.WaitGroup
		defer callers.Wait()
		for i := range 5 {
			callers.Go(func() {
				_, err := cache.GetMany(t.Context(), numbered(fmt.Sprint(i, "/"), 3))
				if took, want := time.Since(began), time.Duration(3*(i+1))*time.Millisecond; err != nil || took != want {
					t.Errorf("GetMany %d returned %v after %v, want nil after %v", i, err, took, want)
				}
			})
			synctest.Wait()
		}
	})
}

// The queue grows so slowly that it often looks steady, and a load that begins after half of LoadTimeout ends too late.
func TestSlightOverloadOfSlowOriginServesMostOfItsCapacity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := mix{shape: oneRow, nodes: 1, query: 2 * time.Second, traffic: 1.2, deadline: 7 * time.Second}
		if got := m.run(t, m.withCaches(t)); got.served < 0.85 {
			t.Errorf("%.2f of the capacity was served in time, want 0.85", got.served)
		}
	})
}
