package admission

import (
	"cmp"
	"time"

	"github.com/peercache/peercache/internal/clock"
)

// This file decides which batch of a cache gets a free permit.
//
// Each queue is in one of three states, which change only by what has happened to callers. The queue with the highest claim gets the
// permit, and queues with equal claims take turns.
//
//	state       when                                         next batch                   claim
//	calm        otherwise                                    the oldest                   its urgency
//	strained    the cache has lately refused a caller, or    the oldest                   its urgency, fairClaim at most
//	            another of its queues is overloaded
//	overloaded  the queue has lately lost too many callers   the oldest that has waited   fairClaim
//	                                                         less than the cutoff         (a job's may be less)
//
// The urgency of a batch is the part of its time that has passed, multiplied by the number of its callers. So callers that are alike
// are served in order, as by a semaphore. A popular key goes sooner, and a job, which has much time, goes later. The time is LoadTimeout
// for each round of calls that the batch needs. A deadline takes its place once that makes the urgency fairClaim.
//
// Under a lasting overload that order serves nobody: each load begins just before its caller gives up. So an overloaded queue passes
// over the batches that are late, and the origin works for callers who can still use the answer. Only lost callers are a reason to
// leave the order. The length or growth of a queue is none, because a pool of workers that starts looks the same.
//
// A queue stays overloaded for a fixed time, and then tries the order again. It cannot wait for its losses to end: workers that would
// all be served in order keep losing for as long as some of them are passed over.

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

	// A load that ends after its callers have gone adds wastedLoad to the losses of its queue, and a caller who leaves before its load
	// begins adds leftCaller, because that costs the origin nothing. Any other load takes off usefulLoad. So it takes three wasted loads
	// in a row to reach tooManyLosses, and neither a tenth of wasted loads nor a quarter of callers who leave is enough in the long run.
	wastedLoad    = 1.0
	leftCaller    = 1.0 / 4
	usefulLoad    = 1.0 / 8
	tooManyLosses = 3

	// A queue stays overloaded for holdFactor times as long as its lost caller had waited, and for shortestHold at least. A shorter time
	// wastes more loads on trying the order, and a longer one fails workers for longer after an overload (both arbitrary).
	holdFactor   = 2
	shortestHold = 2 * time.Second

	// The cutoff of nested loads is at most LoadTimeout divided by nestedCutoffs (arbitrary). With a longer one their outer loads end in
	// waves, and between two waves the outer queue stands still for so long that it refuses callers who came after the overload.
	nestedCutoffs = 5
)

// An overload is what a queue has learned from the callers that it has lost.
type overload struct {
	losses       float64
	since, until int64         // of the state overloaded
	lostAfter    time.Duration // how long the caller who caused that state had waited, at most
	cutoff       time.Duration // half of that, or less if losses went on; 0 if the queue has never been overloaded
}

func (q *queue) state(now int64) state {
	switch {
	case now < q.overload.until:
		return overloaded
	case now < q.cache.strainedUntil:
		return strained
	}
	return calm
}

// nextQueueLocked returns the queue that gets the cache's next turn. There is one whose batches may start.
func (c *Controller) nextQueueLocked(now int64) (best *queue) {
	var bestClaim float64
	for _, q := range c.queues {
		if !c.canStartLocked(q.depth) {
			continue
		}
		claim := q.claim(now)
		if c.turns%leastShare == leastShare-1 {
			claim = min(claim, 0)
		}
		if best == nil || cmp.Or(cmp.Compare(claim, bestClaim), cmp.Compare(best.lastTurn, q.lastTurn)) > 0 {
			best, bestClaim = q, claim
		}
	}
	return best
}

// claim is the last column of the table. It is negative if no caller waits in the queue.
func (q *queue) claim(now int64) float64 {
	b := q.next(now)
	if b.line == abandoned {
		return -1
	}
	waited := float64(b.callers) * float64(now-b.queuedAt)
	urgency := waited / float64(b.allowed)
	if urgency < fairClaim { // callers without a deadline may be in a hurry too, so nobody overtakes them sooner than necessary
		urgency = waited / float64(q.cache.timeFor(b.rounds))
	}
	if q.isBackground {
		return min(urgency, float64(b.callers)*claimPerReader, fairClaim)
	}
	return [...]float64{
		calm:       urgency,
		strained:   min(urgency, fairClaim),
		overloaded: min(max(urgency, fairClaim/b.rounds), fairClaim), // a job gains no equal share because another was canceled
	}[q.state(now)]
}

// next returns the batch that is to have the queue's next turn. The batches that it passes over stay behind in any later state. They
// get the permits that no batch in order needs, the newest first.
func (q *queue) next(now int64) *Batch {
	for {
		b := cmp.Or(q.first(inOrder), q.last(late))
		switch {
		case b == nil:
			return q.last(abandoned)
		case q.isAbandoned(b, now):
			q.abandon(b, now)
		case q.state(now) == overloaded && b.line == inOrder && time.Duration(now-b.joinedAt) > q.overload.cutoff && !b.hasHadTurn():
			q.move(b, late)
		default:
			return b
		}
	}
}

// isAbandoned reports whether a batch loses its place because its callers have gone. A nested load holds up its outer load, which others
// may yet join, so it keeps its place unless the queue is overloaded.
func (q *queue) isAbandoned(b *Batch, now int64) bool {
	return (q.depth == 0 || q.state(now) == overloaded) && !b.isAwaited(now)
}

func (q *queue) abandon(b *Batch, now int64) {
	if b.line == inOrder && b.joinedAt >= q.overload.since {
		q.noteLoss(b, leftCaller, now)
	}
	q.move(b, abandoned)
}

// judge notes whether a call of the loader that the queue has started in order was of use, now that it has ended.
func (q *queue) judge(call *Batch, now int64) {
	switch o := &q.overload; {
	case call.startedAt < o.since, call.Load(0).HidesCallers(): // it says nothing about the present order
	case call.tickets[0].isAwaited(now):
		o.losses = max(o.losses-usefulLoad, 0)
	case time.Duration(now-call.startedAt) < call.allowed: // otherwise no order would have saved it
		q.noteLoss(call, wastedLoad, now)
	}
}

// noteLoss notes that the caller of a batch has gone, and makes the queue overloaded if that has happened too often.
func (q *queue) noteLoss(b *Batch, loss float64, now int64) {
	o := &q.overload
	if o.losses += loss; o.losses < tooManyLosses {
		return
	}
	if q.state(now) == overloaded {
		o.cutoff /= 2 // the loads are slow, or each caller needs several
	}
	o.lostAfter = min(time.Duration(now-b.joinedAt), b.allowed, q.cache.timeFor(1))
	o.cutoff = max(min(cmp.Or(o.cutoff, o.lostAfter), o.lostAfter/2), time.Millisecond)
	if q.depth > 0 {
		o.cutoff = min(o.cutoff, q.cache.timeFor(1)/nestedCutoffs)
	}
	o.losses, o.since, o.until = 0, now, clock.After(now, max(holdFactor*o.lostAfter, shortestHold))
	q.cache.strainedUntil = max(q.cache.strainedUntil, o.until)
}
