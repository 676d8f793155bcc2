package invalidation

import (
	"maps"
	"slices"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
)

// How far the invalidations of one process are applied here. Their sequence numbers may
// arrive out of order, and some never.

// A progress is the state of one process's invalidations.
type progress struct {
	watermark      uint64                   // all up to here are applied or skipped
	received       uint64                   // the highest that has arrived
	outOfOrder     seqSet                   // applied, beyond one that is not
	forgotten      uint64                   // the highest that was applied and had no room in outOfOrder
	entries        map[uint64]*Invalidation // those in the log
	peakEntries    int                      // the most that the map entries has held
	logPruned      uint64                   // the highest that is no longer in the log
	lost           map[string]uint64        // the same for each cache
	lostOfAny      uint64                   // the same of those whose cache is not known
	horizon        uint64                   // up to here, tombstones may have been pruned
	horizonVersion uint64                   // under which horizon was set
	earlier        earlierWatermarks
	heardAt        int64 // when the last was applied
	gapSince       int64 // since when an invalidation is known to be missing
}

func newProgress() *progress {
	now := clock.Now()
	return &progress{entries: make(map[uint64]*Invalidation), heardAt: now, earlier: earlierWatermarks{lastAt: now}}
}

// dropEntry drops an invalidation that has left the log. A map never shrinks, so it is made anew when half of it is empty.
func (p *progress) dropEntry(seq uint64) {
	p.peakEntries = max(p.peakEntries, len(p.entries))
	delete(p.entries, seq)
	if 2*len(p.entries) < p.peakEntries {
		smaller := make(map[uint64]*Invalidation, len(p.entries)) // maps.Clone would keep the capacity
		maps.Copy(smaller, p.entries)
		p.entries, p.peakEntries = smaller, len(smaller)
	}
}

// hasGap reports whether an invalidation is known to be missing.
func (p *progress) hasGap() bool {
	return len(p.outOfOrder) > 0 || p.forgotten > p.watermark
}

// gap returns the range from the first to the last missing sequence number, if hasGap reports one.
func (p *progress) gap() (first, last uint64) {
	last = p.forgotten
	if n := len(p.outOfOrder); n > 0 {
		last = max(last, p.outOfOrder[n-1].first-1)
	}
	return p.watermark + 1, last
}

// advance moves the watermark over invalidations that were applied out of order.
func (p *progress) advance() {
	n := 0
	for n < len(p.outOfOrder) && p.outOfOrder[n].first-1 <= p.watermark {
		p.watermark = max(p.watermark, p.outOfOrder[n].last)
		n++
	}
	p.outOfOrder = slices.Delete(p.outOfOrder, 0, n)
}

// raiseTo moves the watermark to seq, unless it is beyond that. The caller remembers which numbers were skipped.
func (p *progress) raiseTo(seq uint64) {
	p.watermark = max(p.watermark, seq)
	p.advance()
}

// begun returns the highest number of which this process has heard.
func (p *progress) begun() uint64 { return max(p.received, p.watermark, p.horizon) }

// earlierWatermarks remember where a watermark stood a while ago.
type earlierWatermarks struct {
	before uint64 // evictionLead ago, or longer
	last   uint64 // at lastAt
	lastAt int64
}

// note notes the watermark of a time.
func (e *earlierWatermarks) note(watermark uint64, at int64) {
	if time.Duration(at-e.lastAt) >= evictionLead {
		*e = earlierWatermarks{before: e.last, last: watermark, lastAt: at}
	}
}
