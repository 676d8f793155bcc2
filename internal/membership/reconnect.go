package membership

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"
)

// memberlist does not try dead members again, nor members that were only cut off: from here
// they look the same. It forgets both after gossipToTheDead. So halves of a cluster that were
// apart for longer would stay two clusters. This file tries the failed members that failed.go remembers.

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
		g.members.expire()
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

// SeedsFail reports whether the last attempt to reach the seeds has failed, in any way. It is false without seeds, and if they are
// only this process itself.
func (g *Gossip) SeedsFail() bool { return g.seedsFail.Load() }
