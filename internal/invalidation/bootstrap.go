package invalidation

import (
	"cmp"
	"slices"

	"github.com/peercache/peercache/internal/base/clock"
	"github.com/peercache/peercache/internal/wire"
)

// A new process inherits the history of the cluster from a peer: the watermark of each process that has ever written. It
// tracks the latest maxInherited writers, retires the next maxRetired, and keeps only the digest of the rest.
//
// The order matters. A retired writer has no horizon, so the new process accepts entries from a peer that has missed that
// writer's Removes. And a forgotten writer that a peer still lists would be counted twice in the digest, so that no abridged
// summary would ever match again (TestGenerationsKeepLatestWriters).

// maxInherited leaves room for as many new writers.
const maxInherited = MaxBoots / 2

// A history is where a new process begins.
type history struct {
	applied   Summary
	writers   []uint64 // the boot IDs of applied, the latest writer first. Releases up to v0.10.0 send them in ascending order
	forgotten uint64   // the digest of the writers that are not listed
}

// addHistoryLocked adds the history to a response. Each watermark is lowered to just before the writer's first
// invalidation that arrived at the time at or later.
func (l *log) addHistoryLocked(r *wire.SyncResponse, at int64) {
	first := make(map[uint64]uint64)
	for _, i := range l.entries[l.start:] {
		if seq, known := first[i.Boot]; i.at >= at && (!known || i.Seq < seq) {
			first[i.Boot] = i.Seq
		}
	}
	start := l.watermarksLocked()
	for i := range start {
		if seq, recent := first[start[i].Boot]; recent {
			start[i].Seq = min(start[i].Seq, seq-1)
		}
	}
	slices.SortFunc(start, func(a, b ID) int { return cmp.Compare(l.boots[b.Boot].heardAt, l.boots[a.Boot].heardAt) })
	for _, boot := range slices.Backward(l.retiredOrder) {
		start = append(start, ID{boot, l.retired[boot]})
	}
	start = slices.DeleteFunc(start, func(id ID) bool { return id.Seq == 0 })
	r.Start = withSkippedRanges(start.ToWire(), l.skippedUpToLocked(start))
	r.Forgotten = l.forgottenDigest
}

// parseHistory returns the history in a response. A peer may name a writer twice, or without a watermark.
func parseHistory(w *wire.SyncResponse) (history, error) {
	applied, err := parseSummary(w.GetStart(), MaxBoots+maxRetired)
	if err != nil {
		return history{}, err
	}
	h := history{applied: applied, forgotten: w.GetForgotten()}
	seen := make([]bool, len(applied.listed))
	for _, boot := range w.GetStart().GetBoots() {
		if i, listed := applied.find(boot); listed && !seen[i] {
			seen[i] = true
			h.writers = append(h.writers, boot)
		}
	}
	return h, nil
}

// bootstrapping reports whether this process has just started, and has not learned yet where
// to begin.
func (l *log) bootstrapping() bool { return !l.bootstrapped.Load() }

// bootstrapAlone notes that no peer can tell where to begin: this process is the first.
func (l *log) bootstrapAlone() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.bootstrapped.Store(true)
}

// lacksHistory reports whether this process has begun apart from a peer that may have retired writers, as when no seed
// has answered at first. It then bootstraps again, because ordinary syncs leave those writers out, and the digests
// would differ for good (TestProcessThatBeganAloneInheritsHistory).
func (l *log) lacksHistory(theirs Summary) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(theirs.listed) >= maxInherited && len(l.boots) < maxInherited/2
}

// bootstrap begins at the history that a peer has sent. If it has invalidations that are not applied here,
// drop is called and must drop everything: the caches may hold older values.
func (l *log) bootstrap(h history, drop func()) {
	l.merging.Lock() // two at once would count the forgotten writers twice
	defer l.merging.Unlock()
	if !l.bootstrapping() && !l.lacksHistory(h.applied) {
		return
	}
	h.applied.listed = slices.DeleteFunc(h.applied.listed, func(id ID) bool { return id.Boot == l.boot })
	var latestFirst VersionVector
	for _, boot := range h.writers {
		if boot != l.boot {
			latestFirst = append(latestFirst, ID{boot, h.applied.of(boot)})
		}
	}
	l.raiseHorizon(latestFirst[:min(len(latestFirst), maxInherited)])
	if !l.covers(h.applied) {
		drop() // loads in flight too: they may have begun before invalidations that are not sent any more
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.digest += h.forgotten
	l.forgottenDigest += h.forgotten
	skips, earliest := l.skips.Load(), clock.Now()
	for _, p := range l.boots {
		earliest = min(earliest, p.heardAt)
	}
	for rank, id := range slices.Backward(latestFirst) { // last: a peer that asks this process must find everything dropped
		l.inheritLocked(id, h.applied.skipped[id.Boot], earliest-1-int64(rank))
	}
	l.skips.Store(skips) // this process has not missed those that it inherits

	// Last, because a reader that does not take the lock relies on the watermarks once it sees this.
	l.bootstrapped.Store(true)
}

// inheritLocked takes over the watermark of one writer. heardAt keeps its place among the writers for the next generation.
func (l *log) inheritLocked(id ID, skipped seqSet, heardAt int64) {
	if p := l.boots[id.Boot]; p != nil {
		l.passLocked(seqRange{id.Boot, 1, id.Seq}, skipped)
		l.loseLocked(p, id.Seq)
		if p.received == 0 {
			p.heardAt = heardAt
		}
	} else if id.Seq > l.watermarkLocked(id.Boot) {
		l.digest -= l.digestOfLocked(id.Boot)
		l.setSkippedLocked(id.Boot, skipped.upTo(id.Seq))
		l.retireLocked(id.Boot, id.Seq)
		l.digest += l.digestOfLocked(id.Boot)
	}
}
