package membership

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
	"github.com/peercache/peercache/internal/wire"
)

// This file resolves conflicts, in which several processes in gossip have the same URL.
//
// A conflict arises after a restart, while no member has noticed the old process's death, or from a
// mistake, such as the same URL in the configuration of two machines. Only one of the processes can
// be the member. It should be the one that receives the requests, so this process probes the URL and
// sees which boot ID answers. If the URL is its own, this process may have to "yield" it: to let the
// other process be the member, and stay out of the ring.

const (
	// conflictRetry is the interval at which a URL in conflict is probed. The answer can change while
	// both processes live, because the HTTP server of either may stop or start.
	conflictRetry = 5 * time.Second

	// conflictWarnAfter is how long a conflict may last without a warning. Gossip notices a death
	// much sooner, so a conflict that lasts longer comes from a mistake.
	conflictWarnAfter = 15 * time.Second

	// maxSharedURLProbes is how many times findAnsweringProcess probes a URL at which several
	// processes may listen. The value is arbitrary. If two processes each get half of the
	// connections, one call in 32 misses the one that it looks for.
	maxSharedURLProbes = 5

	// duplicateTimeout is how long yieldURL waits for another process with this process's URL to show
	// that it is alive. The two are usually on the same machine. After the timeout, this process
	// keeps yielding until the check has finished.
	duplicateTimeout = 500 * time.Millisecond
)

// urlConflicts tracks the current conflicts. It is not safe for concurrent use.
type urlConflicts struct {
	gossip *Gossip
	byURL  map[string]*urlConflict
}

// A urlConflict is the state of the conflict over one URL.
type urlConflict struct {
	noticedAt, probedAt int64 // first noticed and last probed, as readings of package clock
	warnLimiter         clock.Limiter
}

// due returns a channel that fires when it is time to call resolve again. If there are no conflicts,
// it returns nil, which never fires.
func (c *urlConflicts) due() <-chan time.Time {
	if len(c.byURL) == 0 {
		return nil
	}
	return time.After(conflictRetry)
}

// resolve probes each URL in conflict, unless it was probed within conflictRetry, and tells the
// member list which process answered.
//
// It waits for all probes, so that the caller builds no ring in the meantime. That ring might have
// the wrong process, and would have to be rebuilt right away.
func (c *urlConflicts) resolve() {
	urls := c.gossip.members.conflicts()
	// Sort, so that it is always the same logLimit URLs that may cause a warning. Without a secret,
	// an intruder can create thousands of conflicts.
	slices.Sort(urls)
	current := make(map[string]*urlConflict, len(urls))
	var probes sync.WaitGroup
	now := clock.Now()
	for _, url := range urls {
		conflict := c.byURL[url]
		if conflict == nil {
			conflict = &urlConflict{noticedAt: now}
		}
		current[url] = conflict
		if now-conflict.probedAt < int64(conflictRetry) {
			continue
		}
		conflict.probedAt = now
		probes.Go(func() {
			if boot, err := findAnsweringProcess(c.gossip.ctx, c.gossip.host, url, 0); err == nil {
				c.gossip.members.setAnswering(url, boot)
			}
			c.gossip.yieldURL() // in case the URL is this process's own
		})
		if now-conflict.noticedAt > int64(conflictWarnAfter) && len(current) <= logLimit && conflict.warnLimiter.Allow() {
			c.gossip.logger.Warn("peercache: several running processes have the same URL, and only the one that answers at it is used: "+
				"give each process its own URL", "url", url)
		}
	}
	probes.Wait()
	c.byURL = current // forgets the conflicts that have ended
}

// yieldURL decides whether this process must yield its URL to another process, and starts or stops
// yielding accordingly. It blocks for at most duplicateTimeout.
func (g *Gossip) yieldURL() {
	name, addr, found := g.members.duplicateToYieldTo()
	if !found || g.members.yields() {
		// There is nothing new to check. If no duplicate was found, name is empty, and this process
		// stops yielding.
		g.members.yieldTo(name)
		return
	}

	// Yield at once, and then check the duplicate by exchanging member lists with it. The exchange
	// shows that it is alive, and also tells it about this process.
	g.members.yieldTo(name)
	checked := make(chan struct{})
	g.run(func() {
		defer close(checked)
		// Stop yielding if the duplicate does not answer: it may be dead, and this process may even
		// have its gossip address now. Also stop if it is still joining. Its state is read only after
		// the exchange, because it may have become active without this process knowing.
		if reached, _ := g.join([]string{addr}); reached == 0 || g.members.get(name).State == Joining {
			g.members.yieldTo("")
		}
	})
	timer := time.NewTimer(duplicateTimeout)
	defer timer.Stop()
	select {
	case <-checked:
	case <-timer.C:
	case <-g.ctx.Done():
	}
}

// findAnsweringProcess returns the boot ID of the process that answers at a URL. A refusal of the
// request counts as an answer. expected is the boot ID that the caller is looking for, or 0.
//
// Several processes may accept connections from one listening socket. If the one that answers is
// not the expected one, and refuses because it yields the URL (BUSY) or has left (DRAINING), the
// function connects again to find another, up to maxSharedURLProbes times in all.
func findAnsweringProcess(ctx context.Context, host Host, url string, expected uint64) (boot uint64, err error) {
	for range maxSharedURLProbes {
		// Claim to be active, whatever the real state is. A peer connects back to a process that
		// claims to be joining.
		boot, err = host.Probe(ctx, url, Active)
		refusal, refused := errors.AsType[*wire.RefusedError](err)
		if !refused {
			return boot, err
		}
		if boot == expected || refusal.Status != wire.Status_BUSY && refusal.Status != wire.Status_DRAINING {
			break
		}
	}
	return boot, nil
}
