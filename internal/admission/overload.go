package admission

import (
	"time"

	"github.com/peercache/peercache/internal/clock"
)

// This file decides which loads are refused. A caller's wait is too long if it is over a second, and also over ten times what
// the caller's own loads take. So the queue of a quick origin may be long, and that of a slow origin may take long.
//
// The wait is predicted from how fast the queue has moved since it was last empty. Under lasting overload, a caller is so refused
// at once, and those who are let in wait for about a second, or for ten loads. A burst is let in whole. If it turns out to be too
// large, the next review refuses the callers at its end.
//
// An average of earlier loads would decide sooner. But one slow load, such as the first one on a new connection, would then make a
// cache refuse a burst that takes a few milliseconds.

const (
	// acceptableWait is a wait for which no caller is refused (arbitrary: about as long as a person waits for a page).
	acceptableWait = time.Second

	// acceptableLoads is the same in multiples of the time that the caller's own loads take (arbitrary).
	acceptableLoads = 10

	// margin is the factor by which a prediction may be wrong (arbitrary). A caller that is refused later has waited in vain. So a
	// caller is let in only if it stays below LoadTimeout by this factor, and is refused later only if its wait has become too long
	// by this factor.
	margin = 1.5

	// backgroundFactor is how many times sooner a load is refused for which no caller waits (arbitrary, and more than margin). Its
	// key keeps its value and is tried again later, so such loads must leave room in the queue for misses.
	backgroundFactor = 2

	// reviewInterval is how often a queue is searched for batches that would wait too long. It is also how long a pace is measured
	// before it counts: a busy process may not get to run its loads for some tens of milliseconds.
	reviewInterval = 100 * time.Millisecond
)

// LongestWait returns how long a batch stays queued without a call of the loader, at most.
func LongestWait(loadTimeout time.Duration) time.Duration { return max(loadTimeout, acceptableWait) }

// workOf returns the work of one batch.
func (c *Controller) workOf(b *Batch) work {
	w := work{callers: 1, keys: b.Len(), weight: b.weight, mergeableKeys: b.Len()}
	if b.keyByKey {
		w.calls, w.mergeableKeys = b.Len(), 0
	}
	return w
}

// callsOf returns about how many calls of the loader some work needs.
func (c *Controller) callsOf(w work) int { return w.calls + w.mergeableKeys/c.maxKeys }

// wouldWaitTooLongLocked reports whether a batch is to be refused, because of the work of other callers that is ahead of it.
// interval is the time from one call of the loader to the next, in nanoseconds.
//
// That is never so for a nested batch: to refuse it would waste the work of the loaders that wait for it, and their number is
// limited by their own permits. Nor is it for the rest of a batch that has begun.
func (c *Controller) wouldWaitTooLongLocked(b *Batch, ahead work, interval float64) bool {
	if b.depth > 0 || b.hasBegun {
		return false
	}
	// Callers take turns. So each of the others gets one call before the first call of this batch, and no more calls than this
	// batch before its last.
	ownCalls, othersCalls := max(c.callsOf(c.workOf(b)), 1), int64(c.callsOf(ahead))
	beforeFirst, beforeLast := min(othersCalls, int64(ahead.callers)), min(othersCalls, int64(ahead.callers)*int64(ownCalls))
	if b.isInBackground() {
		beforeFirst, beforeLast = backgroundFactor*beforeFirst, backgroundFactor*beforeLast
	}
	if float64(beforeFirst)*interval > max(float64(c.cfg.LoadTimeout)/margin, float64(acceptableWait)) {
		return true
	}
	// While one load runs, as many calls start as the cache has running.
	return float64(beforeLast)*interval > float64(acceptableWait) && beforeLast >= acceptableLoads*int64(max(ownCalls, c.permits.held()))
}

// hasWaitedTooLong reports whether a batch has had no turn for LongestWait. The rest of a long batch also ends at that age if its
// caller has gone.
func (c *Controller) hasWaitedTooLong(b *Batch, at int64) bool {
	longest := LongestWait(c.cfg.LoadTimeout)
	return time.Duration(at-b.waitingSince) >= longest || time.Duration(at-b.queuedAt) >= longest && b.isAbandoned()
}

// review refuses the queued batches that have waited or would wait too long.
func (c *Controller) review() {
	c.pool.mu.Lock()
	defer c.unlock()
	if c.timer == nil {
		return
	}
	c.timer.Reset(reviewInterval)
	at := clock.Now()
	c.pace.age(c.permits.held(), at)
	var late []*Batch
	var ahead work
	interval := c.pace.interval(at) / margin
	for b := range c.queue.all() {
		if c.hasWaitedTooLong(b, at) || c.wouldWaitTooLongLocked(b, ahead, interval) {
			late = append(late, b)
		} else {
			ahead = ahead.plus(b.work, 1)
		}
	}
	for _, b := range late {
		c.queue.remove(b)
		b.state = submitted
	}
	c.queueChangedLocked()
	for _, b := range late {
		c.refuseLocked(b)
	}
}

// A pace says how fast the batches of depth 0 leave a queue. It includes all that slows them: the loader, nested loads, and the
// other caches of the pool. The zero value is not measured, and predicts no wait.
type pace struct {
	since int64
	turns float64 // calls of the loader that have started since then
}

func (p *pace) isMeasured() bool { return p.turns > 0 }

// begin begins to measure. The running calls count as turns, as if they were about to end. So an early prediction is too low
// rather than too high.
func (p *pace) begin(running int, at int64) { *p = pace{since: at, turns: float64(running)} }

func (p *pace) countTurn() {
	if p.isMeasured() {
		p.turns++
	}
}

// age forgets the older half of a long measurement, so that the pace follows an origin that becomes slower or faster. Calls often
// start and end in waves, so a measurement has to cover several of them.
func (p *pace) age(running int, at int64) {
	const waves = 8
	if elapsed := at - p.since; time.Duration(elapsed) > 2*acceptableWait && p.turns > float64(waves*max(running, 1)) {
		p.since, p.turns = at-elapsed/2, p.turns/2
	}
}

// interval returns the nanoseconds from one call of the loader to the next, 0 if they are not known yet.
func (p *pace) interval(at int64) float64 {
	elapsed := time.Duration(at - p.since)
	if !p.isMeasured() || elapsed < reviewInterval {
		return 0
	}
	return float64(elapsed) / p.turns
}
