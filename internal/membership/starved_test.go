package membership

import (
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/peers"
	"github.com/peercache/peercache/internal/testtier"
)

// starve makes a process count as starved until stop is called, or the test ends.
func starve(t *testing.T, s *clock.Starvation) (stop func()) {
	var stopped atomic.Bool
	s.NoteLateness(time.Second)
	go func() {
		for pause(t.Context(), time.Second) && !stopped.Load() {
			s.NoteLateness(time.Second)
		}
	}()
	return func() { stopped.Store(true) }
}

// slowRing is what a ring takes in a process with a fiftieth of a core.
const slowRing = 400 * time.Millisecond

// A ringCounter is a host that takes slowRing for each ring.
type ringCounter struct {
	fakeHost
	rings atomic.Int32
}

func (h *ringCounter) Install(view *peers.View) {
	time.Sleep(slowRing)
	h.rings.Add(1)
	h.fakeHost.Install(view)
}

func (h *ringCounter) has(m Member) bool {
	return slices.ContainsFunc(h.members(), func(r *peers.Record) bool { return r.Boot == m.Boot && r.IsInRing() })
}

func numbered(i int) (m Member, addr string) {
	return Member{URL: fmt.Sprint("http://n", i), Weight: 1, Boot: uint64(i), State: Active}, fmt.Sprintf("10.0.0.%d:7946", i)
}

// withSlowRings returns a process that has just built the ring of itself and of the members numbered 1 to others.
func withSlowRings(t *testing.T, others int, isStarved bool) (*Gossip, *ringCounter) {
	host := new(ringCounter)
	g := withoutMemberlist(t, host, slog.DiscardHandler)
	g.members.authenticated = true
	g.starvation = new(clock.Starvation)
	if isStarved {
		starve(t, g.starvation)
	}
	for i := 1; i <= others; i++ {
		m, addr := numbered(i)
		mustPut(t, g.members, m, addr)
	}
	g.run(newRingUpdater(g).run)
	t.Cleanup(g.wg.Wait)
	time.Sleep(ringLatest + slowRing)
	if got := host.rings.Swap(0); got != 1 {
		t.Fatalf("%d rings at the start, want 1", got)
	}
	return g, host
}

func TestStarvedProcessBuildsOneRingForManyJoins(t *testing.T) {
	const joins, gap = 40, 500 * time.Millisecond
	for isStarved, want := range map[bool]int32{false: joins, true: 5} {
		synctest.Test(t, func(t *testing.T) {
			g, host := withSlowRings(t, 50, isStarved)
			for i := range joins {
				m, addr := numbered(51 + i)
				mustPut(t, g.members, m, addr)
				time.Sleep(gap)
			}
			time.Sleep(maxRest + slowRing)
			if got := host.rings.Load(); got != want {
				t.Errorf("starved: %t: %d joins cost %d rings, want %d", isStarved, joins, got, want)
			}
			if got, want := len(host.members()), 1+50+joins; got != want {
				t.Errorf("starved: %t: the last ring has %d members, want %d", isStarved, got, want)
			}
		})
	}
}

func TestUrgentChangeEndsRestOfStarvedProcess(t *testing.T) {
	first, firstAddr := numbered(1)
	newcomer, newAddr := numbered(99)
	leaving := func(m Member) Member { m.State = Leaving; return m }
	successor := first
	successor.Boot = 1001
	for _, c := range []struct {
		name   string
		others int
		change func(t *testing.T, l *memberList)
		waits  bool
	}{
		{"a join", 50, func(t *testing.T, l *memberList) { mustPut(t, l, newcomer, newAddr) }, true},
		{"a join of a small cluster", fewMembers - 1, func(t *testing.T, l *memberList) { mustPut(t, l, newcomer, newAddr) }, false},
		{"a death", 50, func(_ *testing.T, l *memberList) { l.drop(first.name()) }, false},
		{"a proven death", 50, func(t *testing.T, l *memberList) {
			mustPut(t, l, newcomer, newAddr)
			l.table.ReportEnd(first.URL, first.Boot, clock.Now())
			l.drop(first.name())
		}, true},
		{"a leave", 50, func(t *testing.T, l *memberList) { mustPut(t, l, leaving(first), firstAddr) }, false},
		{"a leave of a newcomer", 50, func(t *testing.T, l *memberList) { mustPut(t, l, leaving(newcomer), newAddr) }, false},
		{"a restart", 50, func(t *testing.T, l *memberList) { mustPut(t, l, successor, firstAddr) }, false},
		{"a death after a join", 50, func(t *testing.T, l *memberList) {
			mustPut(t, l, newcomer, newAddr)
			time.Sleep(time.Second)
			l.drop(first.name())
		}, false},
		{"a successor of a process that has left", 50, func(t *testing.T, l *memberList) {
			l.note(Member{URL: first.URL, Boot: first.Boot, State: Gone})
			time.Sleep(ringLatest + slowRing)
			mustPut(t, l, successor, firstAddr)
		}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g, host := withSlowRings(t, c.others, true)
				c.change(t, g.members)
				before := host.rings.Load()
				time.Sleep(ringLatest + slowRing)
				if waits := host.rings.Load() == before; waits != c.waits {
					t.Errorf("the ring waits: %t, want %t", waits, c.waits)
				}
				time.Sleep(maxRest)
				if c.waits && !host.has(newcomer) {
					t.Error("the ring lacks the new member after the rest")
				}
			})
		})
	}
}

// Each member announces a change, so that all have more to tell than fits into the time.
func TestStarvedProcessesGossipMoreSlowly(t *testing.T) {
	testtier.Slow(t)
	bubble(t, func(t *testing.T, start startFunc, network *memoryNet) {
		const n, span = fewMembers + 4, time.Second
		starvation := new(clock.Starvation)
		network.configure = func(c *Config) { c.Starvation = starvation }
		all := startJoined(t, n, start)
		time.Sleep(settled)
		packetsFor := func(s State) int64 {
			before := network.traffic().packets
			for _, g := range all {
				g.setState(s)
			}
			time.Sleep(span)
			sent := network.traffic().packets - before
			time.Sleep(settled)
			for _, g := range all {
				if i := slices.IndexFunc(g.members.all(), func(m Member) bool { return m.State != s }); i >= 0 || len(g.members.all()) != n {
					t.Fatalf("not all members know the state %d: %s", s, states(g))
				}
			}
			return sent / n
		}
		const probes = int64(2 * span / probeInterval) // with their answers
		const rounds = int64(span / gossipInterval)
		stop := starve(t, starvation)
		if got, most := packetsFor(Active), rounds*starvedGossipNodes+probes+1; got > most {
			t.Errorf("a starved process sent %d packets in a second, want %d at most", got, most)
		}
		stop()
		time.Sleep(settled)
		if got, least := packetsFor(Leaving), 2*rounds+probes; got < least {
			t.Errorf("a process that has recovered sent %d packets in a second, want %d at least", got, least)
		}
	})
}

func TestStarvedProcessBringsBackOneMemberAtATime(t *testing.T) {
	const span = 10 * time.Second
	for isStarved, want := range map[bool]int64{false: int64(span / rejoinPause), true: 3} {
		bubble(t, func(t *testing.T, start startFunc, network *memoryNet) {
			starvation := new(clock.Starvation)
			network.configure = func(c *Config) { c.Starvation = starvation }
			g := start("stays", 200)
			g.members.authenticated = true
			if isStarved {
				starve(t, starvation)
			}
			for i := range fewMembers + 2 {
				m, addr := numbered(1 + i)
				mustPut(t, g.members, m, addr)
			}
			dropped, addr := numbered(1)
			g.members.drop(dropped.name())
			for began := time.Now(); time.Since(began) < span-ringQuiet; time.Sleep(7 * time.Millisecond) {
				select {
				case g.revived <- addr: // a packet of the dropped member, whose streams hang
				default:
				}
			}
			if got := network.traffic().streams; got != want {
				t.Errorf("starved: %t: %d exchanges were begun, want %d", isStarved, got, want)
			}
		})
	}
}

func TestManyDeathsAreReexaminedInTurns(t *testing.T) {
	for _, c := range []struct {
		others, ended int
		want          time.Duration
	}{{fewMembers - 1, 10, reexaminePause}, {99, 1, reexaminePause}, {99, 10, 10 * reexaminePause}} {
		g := withoutMemberlist(t, new(fakeHost), slog.DiscardHandler)
		g.members.authenticated = true
		for i := 1; i <= c.others; i++ {
			m, addr := numbered(i)
			mustPut(t, g.members, m, addr)
			if i <= c.ended {
				g.members.table.ReportEnd(m.URL, m.Boot, clock.Now())
			}
		}
		if got := g.untilReexamination(); got != c.want {
			t.Errorf("%d of %d peers have ended: each is examined every %v, want %v", c.ended, c.others, got, c.want)
		}
	}
}

func TestSilentMemberIsDroppedLaterOnlyIfAllAreStarved(t *testing.T) {
	testtier.Slow(t)
	const n = fewMembers + 4
	const starvedSuspicion = 10 * time.Second // a little more; the usual one lasts 2.6 s once it is confirmed
	for _, starved := range []int{n - 2, n} {
		bubble(t, func(t *testing.T, start startFunc, network *memoryNet) {
			started := 0
			network.configure = func(c *Config) {
				started++
				if started > n-starved {
					c.Starvation = new(clock.Starvation)
					starve(t, c.Starvation)
				}
			}
			all := startJoined(t, n, start)
			time.Sleep(settled)
			network.setDown(all[n-1].Addr())
			hasDropped := func(g *Gossip) bool { return len(g.members.all()) < n }
			began := time.Now()
			for !slices.ContainsFunc(all[:n-1], hasDropped) && time.Since(began) < time.Minute {
				time.Sleep(gossipInterval)
			}
			if took := time.Since(began); took > 2*starvedSuspicion || (took > starvedSuspicion) != (starved == n) {
				t.Errorf("with %d of %d members starved, the first dropped the silent member after %v", starved, n, took)
			}
		})
	}
}
