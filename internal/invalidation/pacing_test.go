package invalidation

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/testflag"
)

// scripts runs closed loops whose calls a load balancer gives to random processes. It returns their rate, as a part of that of
// direct sends. work is the average time between a script's calls.
func (c *cluster) scripts(n int, work, length time.Duration) float64 {
	var calls atomic.Int64
	var running sync.WaitGroup
	end := time.Now().Add(length)
	for i := range n {
		running.Go(func() {
			for rng := rand.New(rand.NewPCG(3, uint64(i))); time.Now().Before(end); calls.Add(1) {
				time.Sleep(work/2 + time.Duration(rng.Int64N(int64(work))))
				if err := c.processes[rng.IntN(len(c.processes))].remove(c.t.Context(), "row"); err != nil {
					c.t.Error(err)
				}
			}
		})
	}
	running.Wait()
	return float64(calls.Load()) / float64(n) / float64(length/(work+roundTrip))
}

func TestScriptsBehindLoadBalancerKeepHalfOfTheirRate(t *testing.T) {
	const ms = time.Millisecond
	type mix struct {
		processes, scripts int
		work               time.Duration
		otherWrites        int // in a second
	}
	mixes := []mix{{8, 1, ms, 0}, {8, 1, ms, 300}, {16, 4, 4 * ms, 0}, {8, 16, 8 * ms, 100}}
	if *testflag.Full {
		mixes = append(mixes, mix{4, 1, ms, 500}, mix{16, 1, ms, 100}, mix{8, 4, ms, 300}, mix{16, 16, 2 * ms, 500}, mix{16, 1, 5 * ms, 100},
			mix{16, 32, 5 * ms, 0}, mix{16, 32, 14 * ms, 0}, mix{16, 32, 20 * ms, 0})
	}
	for _, m := range mixes {
		synctest.Test(t, func(t *testing.T) {
			length := testflag.FullOr(2*time.Second, time.Second)
			c, all := newClusterOf(t, m.processes)
			var others sync.WaitGroup
			defer others.Wait()
			if m.otherWrites > 0 {
				others.Go(func() { c.stream(all, m.otherWrites, time.Second+length) })
				time.Sleep(time.Second)
			}
			got := c.scripts(m.scripts, m.work, length)
			t.Logf("%+v: %.2f of the direct rate", m, got)
			if got < 0.5 {
				t.Error("want half at least")
			}
		})
	}
}

func TestIndependentCallersEarnFullRounds(t *testing.T) {
	for perSecond, limit := range testflag.FullOr(map[int]float64{200: 15, 300: 5.5, 500: 3.5, 2000: 3}, map[int]float64{300: 5.5, 500: 3.5}) {
		synctest.Test(t, func(t *testing.T) {
			c, all := newClusterOf(t, 16)
			c.stream(all, perSecond, time.Second)
			got := c.stream(all, perSecond, 4*time.Second)
			t.Logf("%d a second: %+v", perSecond, got)
			if got.requests > limit {
				t.Errorf("want %v requests at most", limit)
			}
		})
	}
}

func TestRoundsAreFullAgainWithinSecondOfLastScript(t *testing.T) {
	const peers = 7
	p, now := newPacing(), int64(0)
	round := func(gap time.Duration) wait { // of calls that come one in each gap
		w := p.begin(now)
		for ; now <= w.until; now += int64(gap) {
			w.join(now)
		}
		p.end(w, w.until, peers)
		return w
	}
	var waited time.Duration
	for now < int64(time.Minute) {
		if round(time.Second / 10).isFull {
			waited += roundInterval
		}
	}
	if waited > 3*time.Minute/100 {
		t.Errorf("rounds that no call joins wait for %v of a minute, want 3 %% at most", waited)
	}
	for end := now + int64(lastShortPause); now < end; {
		round(time.Millisecond)
	}
	for range 100 {
		if !round(time.Millisecond).isFull {
			t.Fatal("a round of 1,000 independent calls a second is short")
		}
	}
}

func TestLoneCallAtRelayCostsNoMoreThanDirectly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, all := newClusterOf(t, 5)
		for _, caller := range all[:2] { // the relay, and another
			for _, p := range all {
				p.store("k")
			}
			known, before := caller.Recipients(), c.requests.Load()
			known.mayShare = true
			err := caller.removeFrom(t.Context(), known, "k")
			missed := slices.ContainsFunc(all, func(p *process) bool { return p.holds("k") })
			if n := c.requests.Load() - before; err != nil || missed || n != int64(len(known.Peers)) {
				t.Errorf("Remove: %v after %d requests, and a process still has the key: %t; want one request for each peer", err, n, missed)
			}
		}
	})
}

// With a list, a killed relay stays a member for a while, and each process's pause grows meanwhile.
func TestSharingResumesWhenMembersChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, all := newClusterOf(t, 9)
		all[0].isOld.Store(true) // it fails as a relay, but fails no call
		c.stream(all[1:], 200, 9*time.Second)
		all[0].leave()
		rest := all[1:]
		for i, p := range rest {
			p.setMembers(slices.Delete(slices.Clone(rest), i, i+1)...)
		}
		remove := func(length time.Duration) (requests float64) {
			var calls sync.WaitGroup
			before, n := c.requests.Load(), int(length/time.Millisecond)
			for i := range n {
				calls.Go(func() { _ = rest[rand.N(len(rest))].remove(t.Context(), fmt.Sprint("k", i)) })
				time.Sleep(time.Millisecond)
			}
			calls.Wait()
			return float64(c.requests.Load()-before) / float64(n)
		}
		remove(300 * time.Millisecond)
		if got := remove(500 * time.Millisecond); got > 3 {
			t.Errorf("a Remove costs %.1f requests, want 3 at most", got)
		}
	})
}
