package admission

import (
	"cmp"
	"time"

	"github.com/peercache/peercache/internal/clock"
)

// This file decides when a queue is overloaded. Only lost callers are a reason to leave the order. The length or growth of a queue is
// none, because a pool of workers that starts looks the same.
//
// A queue stays overloaded for a fixed time, and then tries the order again. It cannot wait for its losses to end: workers that would
// all be served in order keep losing for as long as some of them are passed over.

const (
	// A load that ends after its callers have gone adds wastedLoad to the losses of its queue, and a caller who leaves before its load
	// begins adds leftCaller, because that costs the origin nothing. Any other load takes off usefulLoad. So it takes three wasted loads
	// in a row to reach tooManyLosses, and neither a twentieth of wasted loads nor a tenth of callers who leave is enough in the long run.
	wastedLoad    = 1.0
	leftCaller    = 1.0 / 2
	usefulLoad    = 1.0 / 16
	tooManyLosses = 3

	// A queue stays overloaded for holdFactor times as long as its lost caller had waited, and for shortestHold at least. A shorter time
	// wastes more loads on trying the order, and a longer one fails workers for longer after an overload (both arbitrary).
	holdFactor   = 2
	shortestHold = 2 * time.Second

	// The cutoff is the time that the lost caller had, divided by usualCutoffs. If callers need that time for several Gets, it is
	// divided by serialCutoffs (both arbitrary: one Get then waits for half of the time, and four for a quarter).
	usualCutoffs  = 2
	serialCutoffs = 16

	// The cutoff of nested loads is at most LoadTimeout divided by nestedCutoffs (arbitrary). With a longer one their outer loads end in
	// waves, and between two waves the outer queue stands still for so long that it refuses callers who came after the overload.
	nestedCutoffs = 5
)

// An overload is what a queue has learned from the callers that it has lost.
type overload struct {
	losses       float64
	since, until int64         // of the state overloaded
	lostAfter    time.Duration // how long the caller who caused that state had waited, at most
	cutoff       time.Duration // the wait after which a batch is late in that state
}

// remembersOverload reports whether the queue was overloaded within the last LoadTimeout, so that its callers are likely to be like those
// that it lost then.
func (q *queue) remembersOverload(now int64) bool {
	return now < clock.After(q.overload.until, q.cache.timeFor(1))
}

// isAbandoned reports whether a batch loses its place because its callers have gone. A nested load holds up its outer load, which others
// may yet join, so it keeps its place unless the queue is overloaded.
func (q *queue) isAbandoned(b *Batch, now int64) bool {
	return (q.depth == 0 || q.state(now) == overloaded) && !b.isAwaited(now)
}

func (q *queue) abandon(b *Batch, now int64) {
	if b.line == inOrder && b.joinedAt >= q.overload.since {
		q.noteLoss(leftCaller, b.waited(now), usualCutoffs, now)
	}
	q.move(b, abandoned)
}

// judge notes whether a call of the loader that the queue has started in order was of use, now that it has ended.
func (q *queue) judge(call *Batch, now int64) {
	c, took := q.cache, time.Duration(now-call.startedAt)
	c.slowestCall = max(took, c.slowestCall-c.slowestCall/32) // halves within 22 quicker calls (arbitrary)
	switch o := &q.overload; {
	case call.startedAt < o.since, call.Load(0).HidesCallers(): // it says nothing about the present order
	case call.tickets[0].isAwaited(now):
		o.losses = max(o.losses-usefulLoad, 0)
	default:
		if took < call.allowed { // otherwise no order of this queue would have saved it
			q.noteLoss(wastedLoad, call.waited(now), usualCutoffs, now)
		}
		q.blameEarlierGets(took < call.allowed, now)
	}
}

// blameEarlierGets counts a wasted load against the queues whose callers have later deadlines, and wait for long. A request that makes
// several Gets under one deadline passes through those queues first. They serve it in time, and see no loss, but leave it too little time
// for its last Get. A load that did not fit into its time may just have a hasty caller, so it counts only after a recent overload.
func (q *queue) blameEarlierGets(fits bool, now int64) {
	for _, earlier := range q.cache.queues {
		b := earlier.first(inOrder)
		if b == nil || earlier.depth != q.depth || earlier.time <= q.time || !fits && !earlier.remembersOverload(now) {
			continue
		}
		if hasDeadline := b.allowed < q.cache.timeFor(1); hasDeadline && b.waited(now) > 2*b.allowed/serialCutoffs {
			earlier.noteLoss(wastedLoad, b.allowed, serialCutoffs, now)
		}
	}
}

// noteLoss notes that a caller has gone after some time. If that has happened too often, the queue becomes overloaded, with that time
// divided by cutoffs as its cutoff.
func (q *queue) noteLoss(loss float64, after, cutoffs time.Duration, now int64) {
	o := &q.overload
	if o.losses += loss; o.losses < tooManyLosses {
		return
	}
	switch {
	case q.state(now) == overloaded:
		o.cutoff /= 2 // the loads are slow, or each caller needs several
	case !q.remembersOverload(now):
		o.cutoff = 0
	}
	o.lostAfter = max(min(after, q.cache.timeFor(1)), time.Millisecond)
	o.cutoff = max(min(cmp.Or(o.cutoff, o.lostAfter), o.lostAfter/cutoffs), time.Millisecond)
	if q.depth > 0 {
		o.cutoff = min(o.cutoff, q.cache.timeFor(1)/nestedCutoffs)
	}
	o.losses, o.since, o.until = 0, now, clock.After(now, max(holdFactor*o.lostAfter, shortestHold))
	q.cache.strainedUntil = max(q.cache.strainedUntil, o.until)
}
