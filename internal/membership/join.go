package membership

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// Enter tries each seed once, for 2 seconds in all. Then it waits, for 1.2 seconds at most,
// until this process is active or a peer says that it cannot connect to this process's URL.
// If ctx ends, Enter returns earlier. Joining goes on in the background until Stop.
//
// Enter fails only if no seed lets this process in and one has another secret. The caller must
// then call Stop.
func (g *Gossip) Enter(ctx context.Context, seeds []Seed) error {
	a := newAdmission(g)
	g.run(newRingUpdater(g).run)
	g.run(a.run)
	first := true
	tried, reached, err := g.trySeeds(ctx, seeds, func(addr string) {
		if first { // before this process keeps anything in memory: others may have its URL
			g.awaitMeetings()
			g.yieldURL()
			first = false
		}
		g.install() // at once: the members must get this process's invalidations
		a.setContact(addr)
	})
	leaving := !g.host.UnlessLeaving(func() {})
	switch {
	case !tried || reached > 0 || leaving:
	case errors.Is(err, errOtherSecret):
		return err
	case isAbsent(err):
		g.logger.Info("peercache: no seed is there yet: this node starts alone, and goes on trying", "seeds", names(seeds))
	default:
		g.warnOfSeeds(seeds, err)
	}
	a.setContact("")
	g.run(func() { g.reconnect(seeds) })
	select {
	case <-a.active:
		// Gossip must have the state now. Otherwise a process that joins through this one next would find no
		// active member, and enter unchecked (TestNodeWithOtherTLSStaysOutOfRing).
		g.announce(true)
	case <-a.refused:
	case <-time.After(admissionPatience + ringLatest):
	case <-ctx.Done():
	case <-g.ctx.Done():
	}
	return nil
}

// join exchanges member lists with the gossip at each of addrs, an ip:port each, and returns
// how many answered. It skips this process itself. It asks all at the same time, and waits
// about twice streamTimeout for each at most. If none answers, err joins the reasons.
func (g *Gossip) join(addrs []string) (reached int, err error) {
	var (
		wg      sync.WaitGroup
		answers atomic.Int64
		errs    = make([]error, len(addrs))
	)
	for i, addr := range addrs {
		ap, err := parseAddr(addr) // also keeps names from memberlist, which would look them up
		if err != nil {
			errs[i] = fmt.Errorf("peercache: gossip with %q: %w", addr, err)
			continue
		}
		if ap == g.advertised {
			continue
		}
		wg.Add(1)
		started := g.run(func() {
			defer wg.Done()
			if _, err := g.memberlist.Join([]string{ap.String()}); err != nil {
				errs[i] = fmt.Errorf("peercache: gossip with %s: %w", ap, joinCause(err))
				return
			}
			answers.Add(1)
		})
		if !started {
			wg.Done()
			errs[i] = errStopped
			break
		}
	}
	wg.Wait()
	if n := int(answers.Load()); n > 0 {
		return n, nil
	}
	return 0, errors.Join(errs...)
}

// joinCause returns the reason why one address was not joined. memberlist returns it as a list of
// one, with a text of several lines, and does not wrap the error of the dial.
func joinCause(err error) error {
	for _, cause := range []error{errOtherSecret, errNotGossip, errHungUp, errAbsent} {
		if strings.Contains(err.Error(), cause.Error()) {
			return cause
		}
	}
	if one := errors.Unwrap(err); one != nil {
		return one
	}
	return err
}

// isAbsent reports whether no seed exists yet: the first process of a cluster finds none.
func isAbsent(err error) bool {
	if all, ok := err.(interface{ Unwrap() []error }); ok {
		return !slices.ContainsFunc(all.Unwrap(), func(err error) bool { return !isAbsent(err) })
	}
	unknown, ok := errors.AsType[*net.DNSError](err)
	return errors.Is(err, errAbsent) || ok && unknown.IsNotFound
}

// warnOfSeeds warns once a minute that no seed answers.
func (g *Gossip) warnOfSeeds(seeds []Seed, err error) {
	if g.seedLog.Allow() {
		g.logger.Warn("peercache: no seed answers: this node is alone, and goes on trying; seeds are the host:port of NodeOptions.Gossip of other nodes",
			"seeds", names(seeds), "err", err)
	}
}

func names(seeds []Seed) []string {
	names := make([]string, len(seeds))
	for i, seed := range seeds {
		names[i] = seed.String()
	}
	return names
}
