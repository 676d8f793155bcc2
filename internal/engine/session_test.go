package engine

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/lifecycle"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// ask returns a session's answer to a request that needs no load.
func ask(s *Session, q transport.Get, key string) transport.Answer {
	var r recordedReply
	q.Cache, q.Keys = []byte("c"), [][]byte{[]byte(key)}
	s.Get(&q, &r)
	return r.answers[0]
}

// Hits is a shortcut: each answer that it gives must be that of the long way.
func TestHitsAnswersOnlyPlainValues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newLoneProcess(t, func(cfg *Config) { cfg.StaleFor = time.Minute })
		s, ring := p.session(p, nil), p.ring.Load().Version
		cases := []struct {
			key string
			it  item
			hit bool
		}{
			{"value", item{bytes: "v", expires: in(time.Hour), ring: ring}, true},
			{"empty", item{expires: in(time.Hour), ring: ring}, true},
			{"copy", item{bytes: "c", expires: in(2 * time.Hour), ring: ring, copied: true, lead: time.Hour}, true},
			{"reloaded later", item{bytes: "v", expires: in(time.Hour), ring: ring, lead: time.Second}, true},
			{"reloaded now", item{bytes: "v", expires: in(time.Second), ring: ring, lead: 2 * time.Second}, false},
			{"without a whole millisecond", item{bytes: "v", expires: in(time.Microsecond), ring: ring}, false},
			{"stale", item{bytes: "v", expires: in(-time.Second), ring: ring}, false},
			{"stale after a failure", item{bytes: "v", expires: in(-time.Second), ring: ring, lead: -5 * time.Second}, false},
			{"expired copy", item{bytes: "c", expires: in(time.Hour), ring: ring, copied: true, lead: time.Hour}, false},
			{"not found", item{expires: in(time.Hour), ring: ring, notFound: true}, false},
			{"of another ring", item{bytes: "v", expires: in(time.Hour), ring: ring - 1}, false},
			{"large", item{bytes: strings.Repeat("v", wire.LargeValue+1), expires: in(time.Hour), ring: ring}, false},
			{"missing", item{expires: in(-time.Hour), ring: ring}, false},
		}
		var keys []string
		for _, c := range cases {
			plant(p.cache, c.key, c.it)
			keys = append(keys, c.key)
		}
		answers := make([]transport.Answer, len(keys))
		s.Hits("c", 0, keys, answers)
		if st := p.cache.Stats(); st.Served != 4 || st.Gets != 0 {
			t.Errorf("%d keys are served and %d Gets counted, want 4 and 0", st.Served, st.Gets)
		}
		for i, c := range cases {
			var want transport.Answer
			if c.hit {
				want = ask(s, transport.Get{}, c.key)
			}
			if !cmp.Equal(answers[i], want) || c.hit != (want.TTL > 0) {
				t.Errorf("%s: the answer is %.40v, want %.40v", c.key, answers[i], want)
			}
		}
	})
}

// A record that Hits leaves to Get must not be used twice: two uses let an entry into the main queue.
func TestHitsUsesOnlyWhatItAnswers(t *testing.T) {
	p := newLoneProcess(t, func(*Config) {})
	s := p.session(p, nil)
	plant(p.cache, "value", item{expires: in(time.Hour), ring: p.ring.Load().Version})
	plant(p.cache, "not found", item{expires: in(time.Hour), ring: p.ring.Load().Version, notFound: true})
	for range 10_000 {
		s.Hits("c", 0, []string{"value", "not found"}, make([]transport.Answer, 2))
	}
	if hot := p.cache.Entries.lru.HotKeys(2); len(hot) != 1 || hot[0].Key != "value" {
		t.Errorf("the keys that were used are %v, want only the value's", hot)
	}
}

func TestHitsLeavesDoubtfulSessionsToGet(t *testing.T) {
	for name, change := range map[string]func(*Session, *process){
		"":               func(*Session, *process) {},
		"behind":         func(s *Session, _ *process) { s.behind = true },
		"after a pause":  func(_ *Session, p *process) { p.runsUntil(clock.Now() - 1) },
		"a client":       func(_ *Session, p *process) { p.ring.Store(p.ring.Load().InStage(lifecycle.Joining, clock.Now())) },
		"another type":   func(_ *Session, p *process) { p.cache.cfg.Fingerprint++ },
		"a closed cache": func(_ *Session, p *process) { p.cache.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			p := newLoneProcess(t, func(*Config) {})
			s, answers := p.session(p, nil), make([]transport.Answer, 1)
			s.Hits("c", 0, []string{"k"}, answers) // the session remembers the cache
			change(s, p)
			p.cache.Entries.keepLocked("k", &item{expires: in(time.Hour), ring: p.ring.Load().Version}, clock.Now())
			s.Hits("c", 0, []string{"k"}, answers)
			if got, want := answers[0].TTL > 0, name == ""; got != want {
				t.Errorf("answered: %t, want %t", got, want)
			}
		})
	}
}

// Earlier releases ask for memory by a Get: for hot keys, and with Stale for a Lookup.
func TestGetForMemoryOnlyIsStillAnswered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newLoneProcess(t, func(cfg *Config) { cfg.StaleFor = time.Minute })
		plant(p.cache, "fresh", item{bytes: "v", expires: in(time.Hour), lead: 2 * time.Hour})
		plant(p.cache, "stale", item{bytes: "v", expires: in(-time.Second)})
		none := transport.Answer{Status: wire.Status_NOT_OWNER}
		for _, c := range []struct {
			key   string
			stale bool
			want  transport.Answer
		}{
			{"fresh", true, transport.Answer{Value: "v", TTL: time.Hour}},
			{"stale", true, transport.Answer{Value: "v"}},
			{"stale", false, none},
			{"missing", true, none},
		} {
			if got := ask(p.session(p, nil), transport.Get{CachedOnly: true, Stale: c.stale}, c.key); !cmp.Equal(got, c.want) {
				t.Errorf("%s, also stale: %t: the answer is %+v, want %+v", c.key, c.stale, got, c.want)
			}
		}
		if synctest.Wait(); p.cache.Stats().Loads > 0 {
			t.Error("a request for memory has started a load")
		}
	})
}

// The clock moves between two readings, which it does not in a bubble. Each round waits for the moment at which a
// reload becomes due.
func TestGuestLeavesReloadToThePeer(t *testing.T) {
	p := newLoneProcess(t, func(cfg *Config) { cfg.StaleFor = time.Hour })
	g, s := p.cache.guests.admit(p.cache.responder.part, 1), p.session(p, nil)
	p.cache.guests.makeRoom(g, 1000)
	for range 10 {
		g.store.set("k", &item{bytes: "v", size: 1, expires: clock.Now(), lead: -leadUnit}, clock.Now())
		for a := (transport.Answer{}); a.Status != wire.Status_OTHER_TYPE; {
			if a = ask(s, transport.Get{Fingerprint: 1}, "k"); a.Value != "v" || a.TTL != 0 {
				t.Fatalf("the answer is %+v, want the stale value", a)
			}
		}
	}
	if s := p.cache.Stats(); s.Loads+s.RunningLoads > 0 {
		t.Error("a guest has started a load")
	}
}

// A tombstone is pruned between two looks of the receiver: at the horizon, and at the tombstone.
func TestPushDuringPruneBringsNothingBack(t *testing.T) {
	p := newLoneProcess(t, func(*Config) {})
	for seq := uint64(1); seq <= 1000 && !t.Failed(); seq++ {
		push := &wire.Push{Applied: invalidation.VersionVector{{Boot: 7, Seq: seq - 1}}.ToWire(), Mark: uint64(clock.Now())}
		for i := range 50 {
			push.Entries = append(push.Entries, &wire.Entry{Key: fmt.Append(nil, seq, "-", i), TtlMs: 60_000})
		}
		removed := string(push.GetEntries()[49].GetKey())
		p.inv.Apply(invalidation.NewInvalidation(invalidation.ID{Boot: 7, Seq: seq}, "c", []string{removed}))
		var pruned sync.WaitGroup
		pruned.Go(func() { p.cache.store.tombstones.prune(clock.Never) })
		p.cache.responder.acceptor.acceptPush(push)
		pruned.Wait()
		if _, held := p.cache.Peek(removed); held {
			t.Errorf("after %d rounds, a push has brought a removed entry back", seq)
		}
	}
}

// The owner has pruned the tombstone of a Remove that was called after the Set had returned.
func TestSetThatIsOlderThanHorizonIsRefused(t *testing.T) {
	p := newLoneProcess(t, func(*Config) {})
	p.inv.Apply(invalidation.NewInvalidation(invalidation.ID{Boot: 7, Seq: 1}, "c", []string{"k"}))
	p.cache.store.tombstones.prune(clock.Never)
	set := &wire.Set{Boot: 8, Seq: 1, Key: []byte("k"), Begun: invalidation.VersionVector{{Boot: 8, Seq: 1}}.ToWire()}
	for _, want := range []wire.Status{wire.Status_BEHIND, wire.Status_OK} {
		resp := p.cache.responder.acceptor.acceptSet(set, invalidation.Summary{}, "")
		if _, held := p.cache.Peek("k"); resp.GetStatus() != want || held != (want == wire.Status_OK) {
			t.Fatalf("the status is %v, and the value is held: %t, want %v", resp.GetStatus(), held, want)
		}
		set.Begun = resp.GetSync().GetApplied() // as a Set does whose caller still waits
	}
}

// The sender has applied a Remove so long ago that its entries no longer name it.
func TestReplicaThatLearnedLateAcceptsEntries(t *testing.T) {
	p := newLoneProcess(t, func(*Config) {})
	p.inv.Apply(invalidation.NewInvalidation(invalidation.ID{Boot: 7, Seq: 2}, "c", []string{"k"}))
	for applied, want := range []bool{false, false, true} {
		p.cache.responder.acceptor.acceptPush(&wire.Push{
			Applied: invalidation.VersionVector{{Boot: 7, Seq: uint64(applied)}}.ToWire(), Mark: uint64(clock.Now()),
			Entries: []*wire.Entry{{Key: []byte("k"), TtlMs: 3_600_000}},
		})
		if _, held := p.cache.Peek("k"); held != want {
			t.Errorf("the sender has applied %d of 2 invalidations, and its entry is held: %t, want %t", applied, held, want)
		}
	}
}

func TestSetIsRefusedWhileOwnerIsBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newLoneProcess(t, func(*Config) {})
		refused := func(when string, horizon invalidation.VersionVector) {
			t.Helper()
			resp := p.cache.responder.acceptor.acceptSet(&wire.Set{Key: []byte("k"), Value: []byte("v"), TtlMs: 60_000}, invalidation.SummaryOf(horizon), "peer")
			if resp.GetStatus() != wire.Status_BEHIND {
				t.Errorf("%s: status %v, want BEHIND", when, resp.GetStatus())
			}
		}
		refused("with a horizon that is not applied", invalidation.VersionVector{{Boot: 7, Seq: 1}})
		p.runsUntil(clock.Now() - 1)
		p.inv.Fence().Open(clock.Now())
		refused("after a pause", nil)
	})
}

func TestEntryIsDemotedOnlyUnderTheSameView(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newLoneProcess(t, func(*Config) {})
		plant(p.cache, "k", item{bytes: "v", expires: in(time.Hour), ring: p.ring.Load().Version})
		part := p.cache.responder.part
		entry, _, _ := part.entry("k")
		for _, same := range []bool{false, true} {
			part.Demote(entry, func() bool { return same })
			if it, _, ok := part.store.entries.look("k"); !ok || it.copied != same {
				t.Errorf("under the same view: %t: held: %t, as a copy: %t", same, ok, it.copied)
			}
		}
	})
}
