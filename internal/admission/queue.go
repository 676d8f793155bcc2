package admission

import (
	"container/list"
	"math/bits"
	"slices"
	"time"

	"github.com/peercache/peercache/internal/clock"
)

// A class says which batches of a cache share a queue. Queues take turns, so a GetMany holds up no caller that needs far less.
type class struct {
	depth        int
	size         int // 0 for one call of the loader, 1 for up to 8, 2 for up to 64, and so on
	isBackground bool
}

// A queue holds batches that wait for permits. It exists while it has any.
type queue struct {
	class
	cache   *Controller
	batches list.List // of *Batch, the oldest first
	begun   *Batch    // its caller has had a call of the loader, and needs more; nil if no caller does
	keys    int
	weight  int // see Batch.queuedWeight

	lastTurn uint64 // the pool's count of turns at the last one of this queue
	movedAt  int64  // the time of that turn
	picks    int    // counts the batches that have had their first turn
	trend    trend
}

// running returns how many calls of the queue's cache and depth run.
func (q *queue) running() int { return q.cache.permits.runningAt(q.depth) }

// rounds returns how many times over some keys would fill the calls that run.
func (q *queue) rounds(keys int) float64 {
	return float64(keys) / float64(q.cache.maxKeys) / float64(max(q.running(), 1))
}

func (q *queue) oldest() *Batch { return q.batches.Front().Value.(*Batch) }
func (q *queue) newest() *Batch { return q.batches.Back().Value.(*Batch) }

// nextOfSameLoader returns a neighbor in the queue that the same loader has submitted, on another goroutine. It returns nil if there is none.
func (b *Batch) nextOfSameLoader() *Batch {
	for _, e := range []*list.Element{b.element.Prev(), b.element.Next()} {
		if e != nil && b.outer != nil && e.Value.(*Batch).outer == b.outer {
			return e.Value.(*Batch)
		}
	}
	return nil
}

// enqueueLocked puts a batch at the end of the queue of its class.
func (c *Controller) enqueueLocked(b *Batch) {
	now := clock.Now()
	class := class{depth: b.depth, size: (bits.Len(uint((b.Len()-1)/c.keysPerCall(b))) + 2) / 3, isBackground: b.isInBackground()}
	i := slices.IndexFunc(c.queues, func(q *queue) bool { return q.class == class })
	if i < 0 {
		q := &queue{class: class, cache: c, lastTurn: c.pool.turns, movedAt: now}
		i, c.queues, c.pool.queues = len(c.queues), append(c.queues, q), append(c.pool.queues, q)
	}
	if c.timer == nil {
		c.timer = time.AfterFunc(reviewInterval, c.review)
	}
	q := c.queues[i]
	b.state, b.queuedAt, b.lateAt = queued, now, clock.After(now, c.patience(b))
	b.queue, b.element = q, q.batches.PushBack(b)
	if q.recount(b, b.Len()); b.hasBegun && q.begun == nil {
		q.begun = b
	}
}

// recount notes that a batch has so many keys in the queue from now on. With none, the batch leaves the queue.
func (q *queue) recount(b *Batch, keys int) {
	weight := 0
	if keys > 0 {
		weight = min(b.weight, maxCountedKeys)
	}
	q.keys, q.weight = q.keys+keys-b.queuedKeys, q.weight+weight-b.queuedWeight
	if b.queuedKeys, b.queuedWeight = keys, weight; keys > 0 {
		return
	}
	q.batches.Remove(b.element)
	if b.state, b.queue, b.element = submitted, nil, nil; q.begun == b {
		q.begun = nil
	}
	if q.batches.Len() > 0 {
		return
	}
	c, isThis := q.cache, func(other *queue) bool { return other == q }
	c.queues, c.pool.queues = slices.DeleteFunc(c.queues, isThis), slices.DeleteFunc(c.pool.queues, isThis)
	if len(c.queues) == 0 {
		c.timer.Stop()
		c.timer = nil
	}
}

func (q *queue) remove(b *Batch) { q.recount(b, 0) }

// queuedLocked returns the sums of the keys and the weights of the cache's queues.
func (c *Controller) queuedLocked() (keys, weight int) {
	for _, q := range c.queues {
		keys, weight = keys+q.keys, weight+q.weight
	}
	return keys, weight
}
