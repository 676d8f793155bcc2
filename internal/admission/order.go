package admission

import (
	"cmp"
	"time"

	"github.com/peercache/peercache/internal/clock"
)

// This file decides which batch of a cache gets a free permit.
//
// Each queue is in one of three states, which change only by what has happened to callers (losses.go). The queue with the highest claim
// gets the permit. Among equal claims, that with the fewest running calls does, so that slow loads get no more of the origin than quick ones.
//
//	state       when                                         next batch                   claim
//	calm        otherwise                                    the oldest                   its urgency
//	strained    the cache has lately refused a caller, or    the oldest                   its urgency, fairClaim at most
//	            another of its queues is overloaded
//	overloaded  the queue has lately lost too many callers   the oldest that is not late  fairClaim (a job's may be less)
//
// The urgency of a batch is the part of its time that has passed, multiplied by the number of its callers. The time is LoadTimeout, so
// single callers are served in order, as by a semaphore, and a popular key goes sooner. A caller's own time counts only after an overload
// or if the order is too slow for it, because those that it overtakes may have as little: the context of an HTTP request has no deadline,
// and is canceled when the client hangs up.
//
// A batch of several rounds of calls would hold up everybody while it is the oldest. So for the turn after its own, its urgency is that of one
// caller, divided by its rounds. A job has LoadTimeout for each round. It has no urgency before fairClaim of its time has passed, nor for the
// turn after its own. But in a calm cache a job with a deadline waits in order, one round after the other, as it would at a semaphore.
//
// Under a lasting overload that order serves nobody: each load begins just before its caller gives up. So an overloaded queue passes over
// the late batches: those that have waited a third as long as the callers that it has lost (arbitrary). The origin then works for callers
// who can still use the answer. If these are lost too, their shorter wait becomes the measure.

// A state is a row of the table.
type state uint8

const (
	calm state = iota
	strained
	overloaded
)

const (
	// fairClaim is the urgency of a single caller who has used a quarter of its time (arbitrary: the rest is for its load, and for
	// its further Gets).
	fairClaim = 0.25

	// Each reader of a stale value adds claimPerReader to the most that its reload can claim, up to fairClaim (arbitrary). So
	// reloads that the origin cannot keep up with delay a miss by a small part of its time, and never make it fail.
	claimPerReader = 1.0 / 32

	// One turn in leastShare goes to the queue that has had none for longest, whatever its claim, so that jobs and reloads end
	// (arbitrary: the other callers keep 94 % of the capacity).
	leastShare = 16
)

func (q *queue) stateLocked(now int64) state {
	switch {
	case now < q.overload.until:
		return overloaded
	case now < q.cache.strainedUntil:
		return strained
	}
	return calm
}

// nextQueueLocked returns the queue that gets the cache's next turn. There is one that may have it.
func (c *Controller) nextQueueLocked(now int64) (best *queue) {
	backlog := c.backlogLocked(now)
	bestClaim, bestRunning := 0.0, 0
	for _, q := range c.queues {
		if !q.mayHaveTurnLocked() {
			continue
		}
		claim, running := q.claimLocked(backlog, now), q.running
		if c.turns%leastShare == leastShare-1 {
			claim, running = min(claim, 0), 0
		}
		if best == nil || cmp.Or(cmp.Compare(claim, bestClaim), bestRunning-running, cmp.Compare(best.lastTurn, q.lastTurn)) > 0 {
			best, bestClaim, bestRunning = q, claim, running
		}
	}
	return best
}

// backlogLocked returns the time from a miss to its value, for a caller that overtakes nobody but jobs.
func (c *Controller) backlogLocked(now int64) (takes time.Duration) {
	for _, q := range c.queues {
		if b := q.firstLocked(inOrder); b != nil && !b.isJob() {
			takes = max(takes, time.Duration(now-b.queuedAt)+time.Duration(b.rounds*float64(c.slowestCall)))
		}
	}
	return takes
}

// claimLocked is the last column of the table.
func (q *queue) claimLocked(backlog time.Duration, now int64) float64 {
	b := q.nextLocked(now)
	switch {
	case b.line == abandoned:
		return -1
	case b.line == late && b.waited(now) > q.overload.tooLong/2: // its load may well be wasted
		return 0
	}
	urgency := q.urgencyLocked(b, backlog, now)
	return [...]float64{
		calm:       urgency,
		strained:   min(urgency, fairClaim),
		overloaded: min(max(urgency, fairClaim/b.rounds), fairClaim), // a job gains no equal share because another was canceled
	}[q.stateLocked(now)]
}

func (q *queue) urgencyLocked(b *Batch, backlog time.Duration, now int64) float64 {
	waited := float64(b.callers) * float64(now-b.queuedAt)
	usual, byDeadline := waited/float64(q.cache.timeFor(1)), waited/float64(b.allowed)
	wasStrained := now < clock.After(q.cache.strainedUntil, q.cache.timeFor(1)) // so another queue may remember an overload
	yields := b.rounds > 1 && q.cache.lastRounds >= b.rounds                    // a batch at least as long has had the last turn
	switch {
	case q.isBackground:
		return min(usual/b.rounds, float64(b.callers)*claimPerReader, fairClaim)
	case b.isJob() && b.allowed < q.cache.timeFor(b.rounds) && !wasStrained:
		// At a semaphore, the keys of a round would begin to wait one by one, as calls end. A quarter of a call makes up for that (measured).
		return float64(max(time.Duration(now-b.roundAt)-q.cache.slowestCall/4, 0)) / float64(q.cache.timeFor(1))
	case b.isJob() && (yields || byDeadline < fairClaim):
		return 0
	case !b.isJob() && q.remembersOverloadLocked(now):
		urgency := max(byDeadline, waited/float64(q.overload.tooLong))
		if q.depth > 0 { // a flood of another cache's loaders must not drag this cache's own callers into its next overload
			return min(urgency, 2*fairClaim)
		}
		return urgency
	case byDeadline >= fairClaim && (b.allowed <= backlog || b.isJob() || wasStrained):
		return byDeadline
	case yields:
		return usual / b.rounds / float64(b.callers)
	}
	return usual
}

// nextLocked returns the batch that is to have the queue's next turn. The batches that it passes over stay behind in any later state. They
// get the permits that no batch in order needs, the newest first.
func (q *queue) nextLocked(now int64) *Batch {
	for {
		if b := cmp.Or(q.firstLocked(inOrder), q.lastLocked(late), q.lastLocked(abandoned)); !q.passOverLocked(b, now) {
			return b
		}
	}
}

// passOverLocked moves a batch to a worse line if it has lost its place, and reports whether it has.
func (q *queue) passOverLocked(b *Batch, now int64) bool {
	switch {
	case b.line != abandoned && !b.isAwaitedLocked(now):
		if b.line == inOrder && b.joinedAt >= q.overload.since {
			q.noteLossLocked(leftCaller, b.waited(now), now)
		}
		q.putLocked(b, abandoned)
	case b.line == inOrder && q.stateLocked(now) == overloaded && b.waited(now) > q.overload.tooLong/3 && !b.hasHadTurnLocked():
		q.putLocked(b, late)
	default:
		return false
	}
	return true
}
