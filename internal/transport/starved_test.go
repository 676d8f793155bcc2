package transport

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/wire"
)

func TestStarvedProcessConnectsToFewPeersAtATime(t *testing.T) {
	const peers, handshake = 20, 100 * time.Millisecond
	announce := func(s wire.State) *wire.Request {
		return &wire.Request{Op: &wire.Request_Announce{Announce: &wire.Announce{State: s}}}
	}
	syncs := &wire.Request{Op: &wire.Request_Sync{Sync: &wire.Sync{}}}
	for _, c := range []struct {
		name      string
		req       *wire.Request
		isStarved bool
		posts     bool // a proxy refuses upgrades
		timeout   time.Duration
		connected int32
		answered  int32
	}{
		{"syncs of a healthy process", syncs, false, false, handshake * 3 / 2, peers, peers},
		{"syncs with time for one handshake", syncs, true, false, handshake * 3 / 2, 2 * starvedHandshakes, starvedHandshakes},
		{"syncs with enough time", syncs, true, false, 2 * time.Second, peers, peers},
		{"syncs by plain HTTP", syncs, true, true, 2 * time.Second, peers, peers},
		{"a join", announce(wire.State_ACTIVE), true, false, handshake * 3 / 2, 2 * starvedHandshakes, starvedHandshakes},
		{"former members", &wire.Request{Op: &wire.Request_Members{Members: &wire.Members{}}}, true, false, handshake * 3 / 2, 2 * starvedHandshakes, starvedHandshakes},
		{"a leave", announce(wire.State_LEAVING), true, false, handshake * 3 / 2, peers, peers},
		{"a Set", &wire.Request{Op: &wire.Request_Set{Set: &wire.Set{}}}, true, false, handshake * 3 / 2, peers, peers},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newCluster(t)
				p := cluster.start("10.0.1.1:80", nil, nil)
				p.config.Starvation = new(clock.Starvation)
				if c.isStarved {
					p.config.Starvation.NoteLateness(time.Second)
				}
				var connected, answered atomic.Int32
				slowly := func(h http.Handler) http.Handler {
					if c.posts {
						h = withoutUpgrades(h)
					}
					return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
						if wantsUpgrade(r) {
							connected.Add(1)
							time.Sleep(handshake)
						}
						h.ServeHTTP(w, r)
					})
				}
				ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
				defer cancel()
				var calls sync.WaitGroup
				for i := range peers {
					peer := cluster.start(fmt.Sprintf("10.0.0.%d:80", 1+i), nil, slowly)
					peer.do = func(_ *wire.Request, r Reply) { r.Respond(&wire.Response{Status: wire.Status_OK}) }
					calls.Go(func() {
						if _, err := p.Call(ctx, peer.url, c.req); err == nil {
							answered.Add(1)
						}
					})
				}
				calls.Wait()
				time.Sleep(time.Second)
				if connected.Load() != c.connected || answered.Load() != c.answered {
					t.Errorf("%d connections were begun and %d requests answered, want %d and %d", connected.Load(), answered.Load(), c.connected, c.answered)
				}
			})
		})
	}
}

// The handshakes may be with silent peers.
func TestRequestOnOpenConnectionWaitsForNoHandshake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := newCluster(t)
		p, peer := cluster.start("10.0.0.1:80", nil, nil), cluster.start("10.0.0.2:80", nil, nil)
		peer.do = func(_ *wire.Request, r Reply) { r.Respond(&wire.Response{Status: wire.Status_OK}) }
		p.config.Starvation = new(clock.Starvation)
		p.config.Starvation.NoteLateness(time.Second)
		if err := p.Transport.peer(peer.url).connectInTurn(t.Context()); err != nil {
			t.Fatal(err)
		}
		for range starvedHandshakes {
			p.connecting <- struct{}{}
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := p.Call(ctx, peer.url, &wire.Request{Op: &wire.Request_Sync{Sync: &wire.Sync{}}}); err != nil {
			t.Errorf("Call = %v, want nil", err)
		}
	})
}
