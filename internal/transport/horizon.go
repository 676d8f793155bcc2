package transport

import (
	"math"

	"github.com/peercache/peercache/internal/wire"
)

// The horizon is the set of invalidations whose tombstones this process may have pruned: see package invalidation. A
// peer must have applied all of them before it serves a request about values, and otherwise refuses the request with
// Status_BEHIND. So each request that a peer serves proves that it has applied the horizon that was sent before that
// request. From then on, this process sends that peer only the changes of the horizon.

// untold is a version that no horizon has: the peer has to be told.
const untold = math.MaxUint64

// A provenHorizon is a version of the horizon that one process has shown to have applied.
type provenHorizon struct{ boot, version uint64 }

// proven returns the latest version of the horizon that the process with a boot ID has applied, 0 if none is known.
func (p *peer) proven(boot uint64) uint64 {
	if h := p.horizon.Load(); h != nil && h.boot == boot {
		return h.version
	}
	return 0
}

// noteProven notes that the process with a boot ID has served a request under a version of the horizon.
func (p *peer) noteProven(boot, version uint64) {
	if boot != 0 && version > p.proven(boot) {
		p.horizon.Store(&provenHorizon{boot, version})
	}
}

// needsHorizon reports whether the peer checks the horizon before it serves a request. It does not for a Get with a
// ticket, which only fetches the answer to an earlier one.
func needsHorizon(req *wire.Request) bool {
	return req.GetSet() != nil || req.GetPeek() != nil || req.GetGet() != nil && len(req.GetGet().GetTicket()) == 0
}

// tellHorizonLocked queues the horizon if it has changed. Call it before a request is queued.
func (c *clientConn) tellHorizonLocked() {
	server := c.peer.transport.config.Server
	if server.HorizonVersion() == c.told {
		return
	}
	changed, version := server.Horizon(c.peer.proven(c.boot))
	if changed == nil { // it replaces what the peer was told
		changed = new(wire.VersionVector)
	}
	frame, err := wire.AppendFrame(nil, &wire.Request{Horizon: changed})
	if err != nil { // never: it is far below the limit
		return
	}
	c.told = version
	c.out.append(frame)
}

// learnLocked notes what the status of a response says about the horizon that its request was sent under.
func (c *clientConn) learnLocked(r *pendingRequest, status wire.Status) {
	switch {
	case status == wire.Status_BEHIND:
		c.told = untold // in case it was told a wrong one
	case status == wire.Status_OK && r.horizon > c.proven:
		c.proven = r.horizon
		c.peer.noteProven(c.boot, r.horizon)
	}
}
