package invalidation

import (
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
)

// relianceStep is what RelyUntil adds to a time, so that most calls write nothing (arbitrary).
const relianceStep = 10 * time.Second

// A Calm records the last time at which a sync has failed, which is a sign that invalidations may not be arriving. A local
// copy of a peer's entry may be served beyond its first 10 seconds only if no sync has failed since it was fetched or
// confirmed. The confirmation by the owner cannot take the place of that rule: a copy that only Peek reads is never confirmed,
// and the owner compares only the first 64 KiB.
//
// A process that receives no invalidations cannot tell whether there are none, or whether they are lost. So it keeps
// syncing with random peers for as long as any copy relies on the Calm. The zero value is ready.
type Calm struct {
	disturbedAt atomic.Int64
	reliedUntil atomic.Int64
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
