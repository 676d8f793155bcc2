package admission

import (
	"slices"
	"time"

	"github.com/peercache/peercache/internal/clock"
)

// This file decides which batch of a queue goes next, and which are refused.
//
// A queue is served in order until its oldest batch is late. Then the newest goes first. In order, every caller would wait as long
// as the queue is, and under overload every load would end after its caller has gone. This way the origin works for callers who
// have just come, and the excess stays behind. It is served if the queue shrinks again, and refused if the queue keeps growing.
//
// A queue that stays as long as it is has a fixed number of callers, such as a pool of workers. Each one that is served comes back as
// the newest, so the others would wait forever. Hence the oldest get a share of the turns there, and all turns once their
// callers have waited for half of LongestWait. So do the oldest of a burst. But a queue that has grown, and whose callers miss their
// deadlines, is overloaded however steady it looks. It also refuses what is left behind, since peers do not say that a caller has gone.
// Until a queue grows, it stays in order while it meets its deadlines, and after a stall of the origin, which is no overload.
// Batches whose callers have all gone come last. They would take turns from the others, and make the queue look late forever.

const (
	// usualPatience is the wait after which a batch is late if its caller's deadline is not known (arbitrary: less than most are).
	// After longestPatience any batch is, because the callers behind it may have less time (arbitrary).
	usualPatience   = 100 * time.Millisecond
	longestPatience = time.Second

	// acceptableWait and acceptableRounds are a wait, and a length of the queue in rounds, for which no caller is refused (arbitrary:
	// longer than the stalls and bursts of a healthy origin).
	acceptableWait   = 2 * time.Second
	acceptableRounds = 10

	// oldestShare says that the oldest batch of a steady queue gets one turn in so many. A greater share would cost too much under a
	// slight overload, which often looks steady (TestOverloadSweep).
	oldestShare = 4

	// A queue that loses callers refuses a batch after one in leftOverPart of LoadTimeout, so that its backlog is gone within seconds.
	leftOverPart = 3

	// trendInterval is the time over which the growth of a queue is measured, and reviewInterval how often a queue is searched for
	// batches to refuse (both arbitrary).
	trendInterval  = time.Second
	reviewInterval = 100 * time.Millisecond

	// MaxQueuedKeys bounds the memory of a cache's queues, to some tens of megabytes.
	MaxQueuedKeys = 1 << 16

	// maxCountedKeys is how many keys of one batch count against MaxQueuedKeys at most, so that one GetMany, however long, leaves
	// room for other callers.
	maxCountedKeys = MaxQueuedKeys / 4
)

// weightOf returns as how many keys a load counts against MaxQueuedKeys: one for each KiB of its key.
func weightOf(l Load) int { return max((len(l.Key())+1023)/1024, 1) }

// LongestWait returns how long a batch stays queued at most, if its calls of the loader can all run at once.
func LongestWait(loadTimeout time.Duration) time.Duration { return max(loadTimeout, time.Second) }

// patience returns the wait after which a batch is late: half of the time that its caller has left. A nested load may have only a part
// of that time. A peer's request has no deadline, but peers run the same program, so their callers are taken to be like ours.
func (q *queue) patience(b *Batch) time.Duration {
	if !b.deadline.IsZero() && b.depth == 0 {
		q.lastPatience = min(time.Until(b.deadline)/2, longestPatience)
		return q.lastPatience
	}
	if b.outer != nil && q.cache.sharesLimitWith(b.outer.cache) {
		return longestPatience // that limit lets few loaders wait here, and they end soonest in order
	}
	return max(q.lastPatience, usualPatience)
}

// sharesLimitWith reports whether the limit that holds back the loads of this cache is also a limit of another.
func (c *Controller) sharesLimitWith(other *Controller) bool {
	return c == other || c.pool == other.pool && c.pool.permits.limit > 0 && c.pool.permits.limit <= c.permits.limit
}

// next returns the batch that is to have the queue's next turn. A caller that has had a turn is finished first, since a part of
// its keys is of little use.
func (q *queue) next(now int64) *Batch {
	if q.begun != nil {
		return q.begun
	}
	oldest, t := q.oldestAwaited(), &q.trend
	isLate := now >= oldest.lateAt || t.keepsGrowing && now >= q.oldest().lateAt // callers may give up long before their deadlines
	isUrgent := time.Duration(now-oldest.queuedAt) >= LongestWait(q.cache.cfg.LoadTimeout)/2 && oldest.ctx.Err() == nil
	meetsDeadlines := q.lastPatience > 0 && q.missedAt.IsZero() && now < clock.After(oldest.queuedAt, longestPatience)
	isSteady, isShare := t.growth == 0 && !t.shrinks, q.picks%oldestShare == 0
	switch {
	case !isLate, !t.hasGrown && (meetsDeadlines || t.growth == 0 && (isUrgent || t.hasStalled)): // no overload so far
		return oldest
	case q.losesCallers():
		return q.newest()
	case isSteady && (isUrgent || isShare), q.depth == 0 && !t.hasRefused && isUrgent && isShare: // workers, which also move between owners
		return oldest
	}
	return q.newest()
}

// losesCallers reports whether the queue has grown, and a deadline has passed in it lately. A queue of nested loads need not
// have grown: the limit on their outer loaders stops its growth, however great the overload is.
func (q *queue) losesCallers() bool {
	return (q.trend.hasGrown || q.depth > 0) && time.Since(q.missedAt) < LongestWait(q.cache.cfg.LoadTimeout)
}

// A trend says how the length of a queue changes from one trendInterval to the next. Refused keys count as if they had stayed.
//
// Only a new record counts as growth. The queue of a fixed number of callers goes up and down too, but soon sets no more records.
type trend struct {
	since        int64   // when the present interval began; 0 before the first review
	length, most int     // at that time, and the record; less the keys that were refused since
	growth       float64 // of the record in the last interval, in rounds
	keepsGrowing bool    // by more than a round in each of the last two intervals
	shrinks      bool    // by more than a round in the last interval
	hasRefused   bool
	hasStalled   bool // the queue has stood still, and its growth until then is forgotten
	hasGrown     bool // in any two intervals in a row, which one burst does not cause
}

func (t *trend) measure(q *queue, now int64) {
	if t.since != 0 {
		if time.Duration(now-t.since) < trendInterval {
			return
		}
		growth := q.rounds(max(q.keys-t.most, 0))
		t.hasGrown = t.hasGrown || min(t.growth, growth) > 0
		t.growth, t.keepsGrowing, t.shrinks = growth, min(t.growth, growth) > 1, q.rounds(t.length-q.keys) > 1
	}
	t.since, t.length, t.most = now, q.keys, max(t.most, q.keys)
}

// review refuses the batches that have waited too long, and moves the reloads that a caller has joined to a queue of misses.
func (q *queue) review() {
	c := q.cache
	c.pool.mu.Lock()
	defer c.unlock()
	if q.keys == 0 {
		return
	}
	q.timer.Reset(reviewInterval)
	now, newerKeys := clock.Now(), q.keys
	q.trend.measure(q, now)
	q.awaited = q.batches.Front() // a caller may have joined a batch that was passed over
	var refused []*Batch
	for e := q.batches.Front(); e != nil; {
		b := e.Value.(*Batch)
		if b.deadline.After(q.missedAt) && time.Until(b.deadline) <= 0 {
			q.missedAt = b.deadline
		}
		if e, newerKeys = e.Next(), newerKeys-b.Len(); q.isBackground && !b.isInBackground() {
			q.remove(b)
			c.enqueueLocked(b)
		} else if q.hasWaitedTooLong(b, newerKeys, now) {
			refused = append(refused, b)
		}
	}
	c.refuseLocked(refused...)
}

// hasWaitedTooLong reports whether a batch is to be refused. newerKeys are those that were queued after it.
func (q *queue) hasWaitedTooLong(b *Batch, newerKeys int, now int64) bool {
	waited, timeout, ownRounds := time.Duration(now-b.queuedAt), q.cache.cfg.LoadTimeout, max(q.rounds(b.Len()), 1)
	if waited >= LongestWait(timeout) {
		// A long GetMany may wait for others of its size, but not for a queue that stands still, nor without its caller.
		return time.Duration(now-q.movedAt) >= LongestWait(timeout) || b.ctx.Err() != nil ||
			b != q.begun && waited.Seconds() >= ownRounds*timeout.Seconds()
	}
	isFlooded := q.trend.keepsGrowing && q.rounds(newerKeys) >= acceptableRounds*ownRounds
	// The deadline has passed, or is zero because none is known. Any other caller gives up by itself.
	isLeftOver := time.Until(b.deadline) <= 0 && waited.Seconds() >= ownRounds*timeout.Seconds()/leftOverPart && q.losesCallers()
	return waited >= acceptableWait && b != q.begun && (isFlooded || isLeftOver)
}

// makeRoomLocked refuses the oldest batches of the longest queues, until MaxQueuedKeys holds.
func (c *Controller) makeRoomLocked() {
	for _, weight := c.queuedLocked(); weight > MaxQueuedKeys; _, weight = c.queuedLocked() {
		c.refuseLocked(slices.MaxFunc(c.queues, func(a, b *queue) int { return a.weight - b.weight }).oldest())
	}
}

// refuseLocked refuses queued batches.
func (c *Controller) refuseLocked(batches ...*Batch) {
	for _, b := range batches {
		why := CacheOverloaded
		if c.permits.canStart(b.depth) {
			why = PoolOverloaded
		}
		c.refusals = append(c.refusals, refusal{b.loads(), why})
		t := &b.queue.trend
		t.length, t.most, t.hasRefused = t.length-b.Len(), t.most-b.Len(), true
		b.queue.remove(b)
	}
	for _, b := range batches { // only now, because this may submit loads, which change the queues
		c.freeKeysLocked(b)
	}
}
