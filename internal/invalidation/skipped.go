package invalidation

import (
	"slices"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
)

// Skipped invalidations. A process may end after it has drawn an ID, and before it has sent the invalidation to any
// peer. The others must not wait for that one forever, so they move their watermarks past it.
//
// But a process cannot know that no other has it: it may be cut off from those that do. So a skipped invalidation does
// not count as applied. It stays a known gap below the watermark, and each [Summary] names it:
//
//   - A peer that has applied it sends it in the next sync, or makes this process empty its cache.
//   - Until then, that peer accepts no entries from this process, and this process does not answer that peer from
//     memory (TestSkippedInvalidationIsAppliedAfterPartition).
//   - Processes that have all skipped it agree, and lose nothing. Those that start later inherit the gap
//     (TestInvalidationThatNoProcessHasCostsNoEntries).

const (
	// GapTimeout is how long a missing invalidation of a process that is gone is waited for. It
	// counts from when the gap was noticed, or the process's last invalidation was applied if that
	// is later.
	GapTimeout = 10 * time.Second

	// lossTimeout is how long it is waited for if not all peers can tell whether they have it. After
	// TombstoneTTL the gap begins to keep peers from answering each other.
	lossTimeout = TombstoneTTL

	// maxSkippedRanges bounds the ranges of skipped invalidations, to 384 KiB. A process that is killed during a Set
	// leaves one, so it takes thousands of such deaths to reach the bound. Then all caches are emptied once, after which
	// nothing is missing any more.
	maxSkippedRanges = 1 << 14
)

// gaps returns the gap of each process that is gone, if it has been waited for that long: the missing
// invalidations will not arrive from the process.
func (l *log) gaps(timeout time.Duration, alive func(boot uint64) bool) (gaps []seqRange) {
	for _, r := range l.openGaps(timeout) {
		if !alive(r.boot) {
			gaps = append(gaps, r)
		}
	}
	return gaps
}

func (l *log) openGaps(timeout time.Duration) (gaps []seqRange) {
	now := clock.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	for boot, p := range l.unsettled {
		if boot != l.boot && p.hasGap() && time.Duration(now-max(p.gapSince, p.heardAt)) >= timeout {
			first, last := p.gap()
			gaps = append(gaps, seqRange{boot, first, last})
		}
	}
	return gaps
}

// skip skips gaps that no peer can fill.
func (l *log) skip(gaps []seqRange) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, r := range gaps {
		if p := l.boots[r.boot]; p != nil && p.watermark+1 == r.first {
			l.passLocked(r, seqSet{r})
		}
	}
}

// passLocked raises the watermark of the process r.boot to r.last, unless it is already higher. The numbers in r count
// as applied from then on, except those in doubtful. A doubtful number that is not applied here is recorded as skipped.
func (l *log) passLocked(r seqRange, doubtful seqSet) {
	before := l.watermarkLocked(r.boot)
	if before >= r.last && len(l.skipped[r.boot]) == 0 {
		return // and the process may stay retired
	}
	l.changeLocked(r.boot, func(p *progress) {
		skipped := l.unappliedLocked(r.boot, max(r.last, before)).without(seqSet{r}.without(doubtful))
		for _, fresh := range skipped.without(rangeOf(r.boot, 1, before)) {
			if n := fresh.last - fresh.first + 1; n <= maxJump { // a longer range comes from a wrong number
				l.skips.Add(int64(n))
			}
		}
		p.raiseTo(r.last)
		l.setSkippedLocked(r.boot, skipped)
	})
}

// unappliedLocked returns the numbers of a process up to last that are not applied: the skipped ones, and those that
// are still waited for.
func (l *log) unappliedLocked(boot, last uint64) seqSet {
	skipped, watermark := l.skipped[boot].upTo(last), l.watermarkLocked(boot)
	if watermark >= last {
		return skipped
	}
	open := rangeOf(boot, watermark+1, last)
	if p := l.boots[boot]; p != nil {
		open = open.without(p.outOfOrder)
	}
	return skipped.union(open)
}

// setSkippedLocked replaces the skipped numbers of a process. The caller keeps the digest up to date.
func (l *log) setSkippedLocked(boot uint64, skipped seqSet) {
	if slices.Equal(skipped, l.skipped[boot]) {
		return
	}
	l.skippedRanges += len(skipped) - len(l.skipped[boot])
	l.skipped[boot] = skipped
	if len(skipped) == 0 {
		delete(l.skipped, boot)
	}
	if p := l.boots[boot]; p != nil && p.horizon > 0 {
		l.setHorizonLocked(boot, p.horizon) // the horizon names them, so peers have to be told again
	}
}

// boundSkipped makes all skipped invalidations count as applied if there are too many. dropAll must drop everything.
func (l *log) boundSkipped(dropAll func()) {
	var all []seqRange
	l.mu.Lock()
	if l.skippedRanges > maxSkippedRanges {
		for boot, skipped := range l.skipped {
			all = append(all, seqRange{boot, 1, skipped[len(skipped)-1].last})
		}
	}
	l.mu.Unlock()
	if len(all) > 0 {
		l.flush(ofAnyCache(all...), dropAll)
	}
}
