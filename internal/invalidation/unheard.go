package invalidation

import "sync/atomic"

// An unheard counts the invalidations of this process that no other process has received, so that Leave can warn of
// them. A peer that has received one invalidation also gets all earlier ones, because it syncs when it sees a gap. So
// two sequence numbers are enough. The zero value is ready.
type unheard struct {
	returned atomic.Uint64 // the last whose call has returned; a call that still waits may yet be acknowledged
	heard    atomic.Uint64 // the last that a peer has acknowledged, or has synced with
}

func (u *unheard) noteReturned(seq uint64) { raise(&u.returned, seq) }
func (u *unheard) noteHeard(seq uint64)    { raise(&u.heard, seq) }

func raise(to *atomic.Uint64, seq uint64) {
	for old := to.Load(); old < seq && !to.CompareAndSwap(old, seq); old = to.Load() {
	}
}

// Unheard returns how many invalidations of this process no other process has got, although their calls have returned.
func (p *Protocol) Unheard() uint64 {
	returned, heard := p.unheard.returned.Load(), p.unheard.heard.Load()
	return returned - min(returned, heard)
}
