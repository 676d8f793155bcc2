package engine

import (
	"math/bits"
	"runtime"
	"slices"
	"sync/atomic"
	"time"
	"unsafe"
)

// counters are the statistics of one shard of a store. Each shard has its own, so that cores that
// work on different keys do not write to the same cache line.
type counters struct {
	staleHits                      atomic.Int64
	loads, loadErrors              atomic.Int64
	overloads, fallbackLoads       atomic.Int64
	peerErrors, served             atomic.Int64
	superseded, lateInvalidations  atomic.Int64
	handoffHits, hedges, hedgeWins atomic.Int64
	handedOff, staleRejected       atomic.Int64

	peerGets atomic.Int64 // next to the shard's mutex, which a fetch locks too
}

// getCounters count Gets. Each goroutine uses one of several stripes, so that processors seldom write to
// the same cache line. A Get is counted once, when its result is known: no counter ever falls.
type getCounters []getStripe

type getStripe struct {
	entryHits, copyHits, misses atomic.Int64

	_ [104]byte // two lines, because processors fetch them in pairs
}

// stripesPerProc makes it unlikely that two running goroutines share a stripe.
const stripesPerProc = 16

func newGetCounters() getCounters {
	return make(getCounters, 1<<bits.Len(uint(stripesPerProc*runtime.GOMAXPROCS(0)-1)))
}

// stripe returns that of the calling goroutine. The address of its stack tells it from other goroutines.
// The smallest stacks have 2 KiB.
func (g getCounters) stripe() *getStripe {
	var here byte
	x := uint64(uintptr(unsafe.Pointer(&here))>>11) * 0x9e3779b97f4a7c15
	return &g[x>>32&uint64(len(g)-1)]
}

func (g getCounters) hit(copied bool) {
	if copied {
		g.stripe().copyHits.Add(1)
		return
	}
	g.stripe().entryHits.Add(1)
}

func (g getCounters) miss() { g.stripe().misses.Add(1) }

// DurationBounds cover a fetch on a fast network and a load that takes as long as LoadTimeout. Each is
// two to two and a half times the one before, so that an estimated percentile is as close as that.
var DurationBounds = [...]time.Duration{
	100 * time.Microsecond, 250 * time.Microsecond, 500 * time.Microsecond,
	time.Millisecond, 2500 * time.Microsecond, 5 * time.Millisecond,
	10 * time.Millisecond, 25 * time.Millisecond, 50 * time.Millisecond,
	100 * time.Millisecond, 250 * time.Millisecond, 500 * time.Millisecond,
	time.Second, 2500 * time.Millisecond, 5 * time.Second,
	10 * time.Second,
}

// A timer counts durations. It is for calls that take microseconds at least: all processors
// write to the same cache lines.
type timer struct {
	counts [len(DurationBounds) + 1]atomic.Int64
	sum    atomic.Int64
}

func (t *timer) add(d time.Duration) {
	i, _ := slices.BinarySearch(DurationBounds[:], d)
	t.sum.Add(int64(d))
	t.counts[i].Add(1)
}

func (t *timer) histogram() Histogram {
	var h Histogram
	for i := range t.counts {
		h.Counts[i] = t.counts[i].Load()
	}
	h.Sum = time.Duration(t.sum.Load())
	return h
}
