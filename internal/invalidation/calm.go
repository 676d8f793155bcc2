package invalidation

import (
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/internal/clock"
)

// relianceStep is what RelyUntil adds to a time, so that most calls write nothing (arbitrary).
const relianceStep = 10 * time.Second

// A Calm records the last time at which there was a sign that invalidations may not be arriving. A local copy of a
// peer's entry may be served beyond its first 10 seconds only if there has been no such sign since it was fetched or
// confirmed.
//
// The signs are: a sync fails, this process has known for a whole SyncInterval that it misses an invalidation, or a
// peer has not acknowledged one within AckTimeout.
//
// A process that receives no invalidations cannot tell whether there are none, or whether they are lost. So it keeps
// syncing with random peers for as long as any copy relies on the Calm.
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

// checkCalm disturbs the Calm if an invalidation has been missing or unacknowledged for too long. It is called once in
// each SyncInterval.
func (p *Protocol) checkCalm() {
	lags := p.log.lag() >= SyncInterval
	for _, b := range p.outbox.backlogs() {
		lags = lags || b.For >= AckTimeout
	}
	if lags {
		p.calm.Disturb()
	}
}
