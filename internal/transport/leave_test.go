package transport

import (
	"errors"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/wire"
)

func TestLeavingProcessAnswersThatItDrains(t *testing.T) {
	for name, wrap := range map[string]func(http.Handler) http.Handler{"connection": nil, "POST": withoutUpgrades} {
		for how, get := range map[string]func(*Get, Reply){"later": afterLoad(time.Minute), "on a goroutine": onGoroutine(time.Minute)} {
			t.Run(name+" "+how, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					cluster := newCluster(t)
					a, b := cluster.start("10.0.0.1:80", nil, nil), cluster.start("10.0.0.2:80", nil, wrap)
					b.get = get
					time.AfterFunc(time.Second, b.leave)
					q := a.ask(b, time.Minute, "k")
					refused, ok := errors.AsType[*wire.RefusedError](q.err)
					if q.took() != time.Second || !ok || refused.Status != wire.Status_DRAINING || q.times[0] != 0 {
						t.Errorf("the query ended after %v with %v, want DRAINING after 1s", q.took(), q.err)
					}
				})
			})
		}
	}
}

// An invalidation counts as acknowledged by a peer that has left. So only the peer itself may say
// so, and not the last dial: another process may be at its URL already.
func TestAnswerOfPeerThatHasLeftIsNotReused(t *testing.T) {
	for name, wrap := range map[string]func(http.Handler) http.Handler{"connection": nil, "POST": withoutUpgrades} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newCluster(t)
				a, b := cluster.start("10.0.0.1:80", nil, nil), cluster.start("10.0.0.2:80", nil, wrap)
				b.do = func(_ *wire.Request, r Reply) { r.Respond(&wire.Response{}) }
				for _, left := range []bool{true, false} {
					b.left.Store(left)
					_, err := a.Call(t.Context(), b.url, &wire.Request{Op: &wire.Request_Sync{Sync: &wire.Sync{}}})
					if wire.HasLeft(err) != left || !left && err != nil {
						t.Errorf("Call of a peer that has left, %t: %v", left, err)
					}
				}
			})
		})
	}
}

func TestLeavingEndsQueriesWithTheCause(t *testing.T) {
	for name, wrap := range map[string]func(http.Handler) http.Handler{"connection": nil, "POST": withoutUpgrades} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newCluster(t)
				a, b := cluster.start("10.0.0.1:80", nil, nil), cluster.start("10.0.0.2:80", nil, wrap)
				b.get = afterLoad(time.Minute)
				time.AfterFunc(time.Second, a.leave)
				for range 2 { // under way, and after the process has left
					if q := a.ask(b, time.Minute, "k"); !errors.Is(q.err, errLeft) {
						t.Errorf("the query ended with %v, want %v", q.err, errLeft)
					}
				}
			})
		})
	}
}
