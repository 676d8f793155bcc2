package peercache

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// newSession returns a peer's session with a node, and the node's cache "c". The node reaches no peer, so
// that its fence stays up after a pause.
func newSession(t *testing.T, opts Options) (*session, *engine) {
	t.Helper()
	const self = "http://127.0.0.1:1"
	dial := func(context.Context, string, string) (net.Conn, error) { return nil, net.ErrClosed }
	n, err := NewNode(self, &NodeOptions{Insecure: true, Transport: &http.Transport{DialContext: dial}, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = n.Leave(context.WithoutCancel(t.Context())) })
	if err := n.SetPeers(Peer{URL: self}, Peer{URL: "http://127.0.0.1:2"}); err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
	opts.Node = n
	load := func(context.Context, string) (string, time.Duration, error) { return "", 0, ErrNotFound }
	return &session{node: n, peer: new(wire.Hello)}, New("c", load, &opts).engine
}

// Hits is a shortcut: each answer that it gives must be that of the long way.
func TestHitsAnswersOnlyPlainValues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, e := newSession(t, Options{StaleFor: time.Minute})
		in := func(d time.Duration) int64 { return clock.After(clock.Now(), d) }
		ring := e.ring().version
		cases := []struct {
			key string
			it  item
			hit bool
		}{
			{"value", item{bytes: "v", expires: in(time.Hour), ring: ring}, true},
			{"empty", item{expires: in(time.Hour), ring: ring}, true},
			{"copy", item{bytes: "c", expires: in(time.Hour), ring: ring, copied: true, spare: int64(time.Hour)}, true},
			{"reloaded later", item{bytes: "v", expires: in(time.Hour), ring: ring, ahead: 100}, true},
			{"reloaded now", item{bytes: "v", expires: in(time.Second), ring: ring, ahead: 200}, false},
			{"without a whole millisecond", item{bytes: "v", expires: in(time.Microsecond), ring: ring}, false},
			{"stale", item{bytes: "v", expires: in(-time.Second), ring: ring}, false},
			{"spare copy", item{bytes: "v", expires: in(-time.Second), ring: ring, copied: true, spare: int64(time.Hour)}, false},
			{"not found", item{expires: in(time.Hour), ring: ring, notFound: true}, false},
			{"of another ring", item{bytes: "v", expires: in(time.Hour), ring: ring - 1}, false},
			{"large", item{bytes: strings.Repeat("v", wire.LargeValue+1), expires: in(time.Hour), ring: ring}, false},
			{"missing", item{expires: in(-time.Hour), ring: ring}, false},
		}
		var keys []string
		for _, c := range cases {
			c.it.size = uint32(len(c.it.bytes))
			e.store.keepLocked(c.key, c.it, clock.Now())
			keys = append(keys, c.key)
		}
		answers := make([]transport.Answer, len(keys))
		s.Hits("c", e.fingerprint, keys, answers)
		if st := e.stats(); st.Served != 4 || st.Gets != 0 {
			t.Errorf("%d keys are served and %d Gets counted, want 4 and 0", st.Served, st.Gets)
		}
		for i, c := range cases {
			var want transport.Answer
			if c.hit {
				want, _ = e.answer(c.key, new(transport.Get), nil)
			}
			if answers[i] != want || c.hit != (want.TTL > 0) {
				t.Errorf("%s: the answer is %.40v, want %.40v", c.key, answers[i], want)
			}
		}
	})
}

// A record that Hits leaves to Get must not be used twice: two uses let an entry into the main queue.
func TestHitsUsesOnlyWhatItAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, e := newSession(t, Options{})
		it := item{expires: clock.After(clock.Now(), time.Hour), ring: e.ring().version}
		e.store.keepLocked("value", it, clock.Now())
		it.notFound = true
		e.store.keepLocked("not found", it, clock.Now())
		for range 2000 {
			s.Hits("c", e.fingerprint, []string{"value", "not found"}, make([]transport.Answer, 2))
		}
		if hot := e.store.items.HotKeys(2); len(hot) != 1 || hot[0].Key != "value" {
			t.Errorf("the keys that were used are %v, want only the value's", hot)
		}
	})
}

func TestHitsLeavesDoubtfulSessionsToGet(t *testing.T) {
	for name, change := range map[string]func(*session, *engine){
		"":               func(*session, *engine) {},
		"behind":         func(s *session, _ *engine) { s.behind = true },
		"after a pause":  func(_ *session, e *engine) { e.store.fence.Open(clock.After(clock.Now(), time.Minute)) },
		"a client":       func(s *session, _ *engine) { s.node.becomeClient() },
		"another type":   func(_ *session, e *engine) { e.fingerprint++ },
		"a closed cache": func(_ *session, e *engine) { e.close() },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, e := newSession(t, Options{})
				fingerprint, answers := e.fingerprint, make([]transport.Answer, 1)
				s.Hits("c", fingerprint, []string{"k"}, answers) // the session remembers the cache
				change(s, e)
				synctest.Wait()
				e.store.keepLocked("k", item{expires: clock.After(clock.Now(), time.Hour), ring: e.ring().version}, clock.Now())
				s.Hits("c", fingerprint, []string{"k"}, answers)
				if got, want := answers[0].TTL > 0, name == ""; got != want {
					t.Errorf("answered: %t, want %t", got, want)
				}
			})
		})
	}
}

// The clock moves between two readings, which it does not in a bubble. Each round waits for the moment at which a
// reload becomes due.
func TestGuestStartsNoLoad(t *testing.T) {
	n, err := NewNode("http://127.0.0.1:1", &NodeOptions{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	load := func(context.Context, string) (string, time.Duration, error) { return "", 0, ErrNotFound }
	host := New("c", load, &Options{Node: n, StaleFor: time.Hour}).engine
	g := host.admitGuest(1)
	host.makeRoom(g, 1000)
	for range 30 {
		at := clock.Now()
		g.store.set("k", item{expires: at - 1, failures: 1, retry: g.store.retryTick(at) + 1}, at)
		for due := false; !due; {
			var begun started
			a, _ := g.answer("k", new(transport.Get), &begun)
			if due = a.Status == wire.Status_OTHER_TYPE; len(begun.loads) > 0 {
				t.Fatal("a guest has started a load")
			}
		}
	}
}
