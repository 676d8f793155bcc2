package membership

import (
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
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

	// reconnectFirst is the least wait of a process that has just started, and has a seed address that is no member yet. It then waits
	// for as long as it has been running, so the waits double. That seed may have been about to open its port, and may have no seed
	// itself, as if a registry has listed it first (TestSeedThatListensLateIsFoundSoon).
	reconnectFirst = 100 * time.Millisecond

	// reconnectAtOnce is how many addresses a round tries of each kind: failed members, seeds that
	// are addresses, and addresses of names (arbitrary; enough to get past a dead one).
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
		if age := time.Since(began); age < wait && slices.ContainsFunc(seeds, g.isUnknownAddress) {
			wait = max(age, reconnectFirst)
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
		failed := g.members.dueForReconnect(time.Since(last))
		last = time.Now()
		silent := g.reconnectOnce(seeds, failed[:min(len(failed), reconnectAtOnce)])
		met = met || !g.Alone()
		g.seedsFail.Store(silent != nil)
		g.members.table.SetSearching(!met && silent != nil && !isAbsent(silent))
		if !met && silent != nil && (!isAbsent(silent) || time.Since(began) > seedsExpected) && g.ctx.Err() == nil {
			g.warnOfSeeds(seeds, silent)
		}
	}
}

// isUnknownAddress reports whether a seed is an address, and not that of a member.
func (g *Gossip) isUnknownAddress(s Seed) bool {
	return !s.isName() && len(g.notKnown([]string{s.String()}, nil)) > 0
}

// reconnectOnce tries some failed members and seeds. Only the seeds that are names wait for the name server. The error says why a
// look-up has failed, and why no address has answered.
func (g *Gossip) reconnectOnce(seeds []Seed, failed []string) error {
	byName := slices.DeleteFunc(slices.Clone(seeds), func(s Seed) bool { return !s.isName() })
	byAddress := slices.DeleteFunc(slices.Clone(seeds), Seed.isName)

	addrs, _ := g.lookUpAll(byAddress, failed) // at once; a failed member may also be a seed
	addrs = slices.Concat(failed, addrs[:min(len(addrs), reconnectAtOnce)])
	var (
		wg       sync.WaitGroup
		reached  int
		addrsErr error
	)
	wg.Go(func() { reached, addrsErr = g.join(addrs) })

	found, lookupErr := g.lookUpAll(byName, addrs)
	found = found[:min(len(found), reconnectAtOnce)]
	reachedByName, namesErr := g.join(found)
	wg.Wait()

	if lookupErr != nil {
		g.logger.Debug("peercache: cannot look up all seeds", "err", lookupErr)
	}
	err := errors.Join(addrsErr, namesErr)
	if err == nil || reached+reachedByName > 0 {
		return lookupErr
	}
	g.logger.Debug("peercache: no answer from seeds and failed members", "addrs", append(addrs, found...), "err", err)
	return errors.Join(lookupErr, err)
}

// SeedsFail reports whether the last attempt to reach the seeds has failed, in any way. It is false without seeds, and if they are
// only this process itself.
func (g *Gossip) SeedsFail() bool { return g.seedsFail.Load() }
