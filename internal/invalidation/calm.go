package invalidation

import (
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/internal/clock"
)

// relianceStep is what RelyUntil adds to a time, so that most calls write nothing (arbitrary).
const relianceStep = 10 * time.Second

// A Calm knows since when there has been no sign that invalidations may not arrive. Only for so long may a process serve its
// copies of other processes' entries without asking their owners.
//
// The signs are: a sync fails, an invalidation is known to be missing here for a whole SyncInterval, or a peer has not acknowledged
// one within AckTimeout. A process that gets no invalidations cannot tell whether there are none. So it goes on syncing with random
// peers for as long as any copy relies on the calm.
type Calm struct {
	disturbedAt atomic.Int64
	reliedUntil atomic.Int64
}

func newCalm() *Calm {
	c := new(Calm)
	c.disturbedAt.Store(clock.Past)
	c.reliedUntil.Store(clock.Past)
	return c
}

// HasLastedSince reports whether nothing has disturbed the calm since a time.
func (c *Calm) HasLastedSince(at int64) bool { return c.disturbedAt.Load() < at }

// RelyUntil makes the process watch for disturbances until a time.
func (c *Calm) RelyUntil(at int64) {
	for {
		until := c.reliedUntil.Load()
		if until >= at || c.reliedUntil.CompareAndSwap(until, clock.After(at, relianceStep)) {
			return
		}
	}
}

// Disturb notes a sign that invalidations may not arrive.
func (c *Calm) Disturb() { c.disturbedAt.Store(clock.Now()) }

func (c *Calm) isReliedOn() bool { return c.reliedUntil.Load() > clock.Now() }

// Calm returns the calm of the process.
func (p *Protocol) Calm() *Calm { return p.calm }

// checkCalm looks for the signs that last. It is called once in each SyncInterval.
func (p *Protocol) checkCalm() {
	lags := p.log.lag() >= SyncInterval
	for _, b := range p.outbox.backlogs() {
		lags = lags || b.For >= AckTimeout
	}
	if lags {
		p.calm.Disturb()
	}
}
