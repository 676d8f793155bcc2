package membership

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/peercache/peercache/internal/clock"
)

// memberlist does not try dead members again, nor members that were only cut off: from here
// they look the same. It forgets both after gossipToTheDead. So halves of a cluster that were
// apart for longer would stay two clusters. This file remembers failed members and tries them.

const (
	// A process that knows no other tries every second, and immediately when it has lost
	// the last one it knew. Others only try seeds that are not among their members, so that
	// halves of a cluster that never met find each other, and failed members that are due.
	// Both times vary by half, so that processes that started together do not try together.
	reconnectAlone = time.Second
	reconnectOften = 10 * time.Second

	// reconnectAtOnce is how many seeds a round tries, and how many failed members
	// (arbitrary; enough to get past a dead one).
	reconnectAtOnce = 2

	// seedsExpected is how long a process may be the first of its cluster before that is a warning: its
	// seeds may have a wrong port (arbitrary: the others usually start within seconds).
	seedsExpected = 7 * time.Second
)

// reconnect tries seeds and failed members until gossip stops. Seeds are looked up each time,
// for a name may mean other addresses tomorrow.
func (g *Gossip) reconnect(seeds []Seed) {
	met := !g.Alone() // another process, at any time
	for began, last := time.Now(), time.Now(); ; {
		wait := reconnectOften
		if g.Alone() {
			wait = reconnectAlone
		}
		timer := time.NewTimer(wait/2 + rand.N(wait))
		select {
		case <-timer.C:
		case <-g.alone:
		case <-g.ctx.Done():
			timer.Stop()
			return
		}
		timer.Stop()
		addrs := g.members.dueForReconnect(time.Since(last))
		addrs = addrs[:min(len(addrs), reconnectAtOnce)]
		last = time.Now()
		ctx, cancel := context.WithTimeout(g.ctx, seedsTimeout)
		found, err := g.lookUpAll(ctx, seeds)
		cancel()
		if err != nil {
			g.logger.Debug("peercache: cannot look up all seeds", "err", err)
		}
		silent := err
		rand.Shuffle(len(found), func(i, j int) { found[i], found[j] = found[j], found[i] })
		for _, addr := range found[:min(len(found), reconnectAtOnce)] {
			if !slices.Contains(addrs, addr) { // a failed member may also be a seed
				addrs = append(addrs, addr)
			}
		}
		if len(addrs) > 0 && g.ctx.Err() == nil {
			if _, err := g.join(addrs); err != nil {
				g.logger.Debug("peercache: no answer from seeds and failed members", "addrs", addrs, "err", err)
				silent = errors.Join(silent, err)
			}
		}
		met = met || !g.Alone()
		g.seedsFail.Store(silent != nil)
		g.members.table.SetSearching(!met && silent != nil && !isAbsent(silent))
		if !met && silent != nil && (!isAbsent(silent) || time.Since(began) > seedsExpected) && g.ctx.Err() == nil {
			g.warnOfSeeds(seeds, silent)
		}
	}
}

// failedMembers are the addresses to try again: those of the members that died or were cut off, by URL.
//
// The members that remain try a failed one about once an interval together, forever: each of
// n members does so with a chance of 1/n. The interval is a 60th of the time since the failure,
// 5 s at least and 10 minutes at most. So the end of a long partition is noticed after about a
// 60th of its length, and machines that are gone for good cost next to nothing.
//
// A failed member is forgotten when a process with its URL is back, or when another member
// or a process of another cluster has its address. Beyond maxFailed, the one that failed first is forgotten.
//
// Not safe for concurrent use: the member list's mutex guards it.
type failedMembers struct {
	byURL  map[string]failedMember
	recent int // failures since they were last counted
}

type failedMember struct {
	addr  string // of its gossip
	boot  uint64
	since int64 // when it failed, by package clock

	rejoins int // exchanges of member lists, one after the other, that have not brought it back: see rejoin.go
}

const (
	minRetry      = 5 * time.Second // with 10, one partition of a minute in 2,000 took more than 15 s to heal
	maxRetry      = 10 * time.Minute
	retryFraction = 60 // a member that failed an hour ago is tried about once a minute

	// failureShown is how long a failure is in the statistics, though another cluster has the address already
	// (arbitrary). A lone member would otherwise forget it in the moment in which it notices it.
	failureShown = 3 * time.Second

	// maxFailed is more members than a cluster is designed for, and 50 kB.
	maxFailed = 256
)

// add notes a member that has failed.
func (f *failedMembers) add(url string, m failedMember) {
	f.recent++
	if f.byURL == nil {
		f.byURL = make(map[string]failedMember)
	}
	f.byURL[url] = m
	if len(f.byURL) <= maxFailed {
		return
	}
	first := url
	for other, m := range f.byURL {
		if m.since < f.byURL[first].since {
			first = other
		}
	}
	delete(f.byURL, first)
}

// forgetFailed forgets the failed members that gossiped at an address, unless they have only just failed.
func (l *memberList) forgetFailed(addr string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.forgetFailedLocked(func(_ string, m failedMember) bool {
		return m.addr == addr && time.Duration(clock.Now()-m.since) >= failureShown && !l.mu.frozen
	})
}

// due returns the addresses that one of n members should try. at is the time now, ago the time
// since it last asked. If n is 1, all are due: no other process tries them. They are in random
// order, but recent failures tend to come first. Otherwise a lone member would mostly try machines
// that are gone for good.
func (f *failedMembers) due(at int64, n int, ago time.Duration) []string {
	var addrs []string
	rank := make(map[string]int64) // by address
	for _, m := range f.byURL {
		interval := min(max(time.Duration(at-m.since)/retryFraction, minRetry), maxRetry)
		if n == 1 || rand.Float64()*float64(interval)*float64(n) < float64(ago) {
			addrs = append(addrs, m.addr)
			rank[m.addr] = rand.N(at - m.since + 1)
		}
	}
	slices.SortFunc(addrs, func(a, b string) int { return cmp.Compare(rank[a], rank[b]) })
	if len(addrs) > 1 { // the second is any, so that a member that was cut off for long has its turn
		i := 1 + rand.N(len(addrs)-1)
		addrs[1], addrs[i] = addrs[i], addrs[1]
	}
	return addrs
}

// SeedsFail reports whether the last attempt to reach the seeds has failed, in any way. It is false without seeds, and if they are
// only this process itself.
func (g *Gossip) SeedsFail() bool { return g.seedsFail.Load() }
