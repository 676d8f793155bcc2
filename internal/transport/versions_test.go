package transport

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/wire"
)

func TestMinVersionsTravelWithTheirKeys(t *testing.T) {
	for name, wrap := range map[string]func(http.Handler) http.Handler{"connection": nil, "POST": withoutUpgrades} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newCluster(t)
				a, b := cluster.start("10.0.0.1:80", nil, nil), cluster.start("10.0.0.2:80", nil, wrap)
				b.get = func(q *Get, r Reply) {
					if len(q.MinVersions) != 1 || !q.StandIn {
						t.Errorf("%d minimum versions, stand-in: %t, want one and true", len(q.MinVersions), q.StandIn)
					} else if key := q.Keys[q.MinVersions[0].GetIndex()]; string(key) != "large" || q.MinVersions[0].GetVersion().GetSeqs()[0] != 5 {
						t.Errorf("the minimum version is %v of %q, want 5 of the large key", q.MinVersions[0], key)
					}
					fromMemory(q, r)
				}
				q := newAsked("small", "large")
				q.Extra().MinVersions = []*wire.MinVersion{{Index: 1, Version: &wire.VersionVector{Boots: []uint64{7}, Seqs: []uint64{5}}}}
				q.StandIn = true
				a.Ask(b.url, &q.Query)
				<-q.done
				q.wantValues(t)
			})
		})
	}
}

// A horizon may name invalidations that do not exist. The peer would never answer again.
func TestHorizonIsRepeatedToPeerThatIsBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t)
		a, b := c.start("10.0.0.1:80", nil, nil), c.start("10.0.0.2:80", nil, nil)
		behind := true
		b.get = func(q *Get, r Reply) {
			if behind {
				r.Respond(&wire.Response{Status: wire.Status_BEHIND})
				return
			}
			fromMemory(q, r)
		}
		a.horizon = 5
		a.ask(b, time.Second, "k")
		behind = false
		a.ask(b, time.Second, "k").wantValues(t)
		a.ask(b, time.Second, "k").wantValues(t)
		b.wantRequired(t, 5, 5)
	})
}

func TestHorizonPrecedesRequests(t *testing.T) {
	for name, wrap := range map[string]func(http.Handler) http.Handler{"connection": nil, "POST": withoutUpgrades} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newCluster(t)
				a, b := cluster.start("10.0.0.1:80", nil, nil), cluster.start("10.0.0.2:80", nil, wrap)
				b.get = fromMemory
				a.ask(b, time.Minute, "k").wantValues(t)
				b.wantRequired(t)
				a.mu.Lock()
				a.horizon = 5
				a.mu.Unlock()
				a.ask(b, time.Minute, "k").wantValues(t)
				b.wantRequired(t, 5)
				a.ask(b, time.Minute, "k").wantValues(t)
				b.wantRequired(t, 5) // the answer has proven it
			})
		})
	}
}

func TestPeerIsToldOnlyChangesOfHorizonThatItHasProven(t *testing.T) {
	for name, wrap := range map[string]func(http.Handler) http.Handler{"connection": nil, "POST": withoutUpgrades} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newCluster(t)
				a, b := cluster.start("10.0.0.1:80", nil, nil), cluster.start("10.0.0.2:80", nil, wrap)
				behind := false
				b.get = func(q *Get, r Reply) {
					if behind {
						r.Respond(&wire.Response{Status: wire.Status_BEHIND})
						return
					}
					fromMemory(q, r)
				}
				askUnder := func(horizon, wantSince uint64, when string) {
					t.Helper()
					a.mu.Lock()
					a.horizon = horizon
					a.mu.Unlock()
					a.ask(b, time.Minute, "k")
					a.mu.Lock()
					defer a.mu.Unlock()
					if a.horizonSince != wantSince {
						t.Errorf("%s, the peer is told the changes since version %d, want %d", when, a.horizonSince, wantSince)
					}
				}
				askUnder(5, 0, "at first")
				behind = true
				askUnder(6, 5, "after it has answered")
				behind = false
				askUnder(7, 5, "after it was behind")
				time.Sleep(2 * idleTimeout)
				askUnder(8, 7, "on a new connection")
				time.Sleep(2 * idleTimeout)
				b.restarts.Add(1)
				askUnder(9, 0, "after it has restarted")
			})
		})
	}
}
