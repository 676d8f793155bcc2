package admission

import (
	"cmp"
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
	weight  int               // of the batches, as they count against MaxQueuedKeys
	awaited *list.Element     // no caller waited for the batches before it; nil if that goes for all
	lastOf  map[*Batch]*Batch // the latest batch of each loader

	lastTurn     uint64 // the pool's count of turns at the last one of this queue
	movedAt      int64  // the time of that turn
	picks        int    // counts the batches that have had their first turn
	trend        trend
	missedAt     time.Time     // the latest deadline that has passed while its batch was queued
	lastPatience time.Duration // of the latest batch with a deadline; 0 if there was none
	timer        *time.Timer   // runs review
}

// running returns how many calls of the queue's cache and depth run.
func (q *queue) running() int { return q.cache.permits.byDepth[q.depth] }

// rounds returns how many times over some keys would fill the calls that run. Loaders that wait for other keys stand in another
// queue, so only 32 of them count (arbitrary).
func (q *queue) rounds(keys int) float64 {
	return float64(keys) / float64(q.cache.cfg.MaxBatch) / float64(max(min(q.running(), q.cache.permits.used+32), 1))
}

func (q *queue) oldest() *Batch { return q.batches.Front().Value.(*Batch) }
func (q *queue) newest() *Batch { return q.batches.Back().Value.(*Batch) }

// oldestAwaited returns the oldest batch for which a caller may still wait, or else the newest.
func (q *queue) oldestAwaited() *Batch {
	for ; q.awaited != nil; q.awaited = q.awaited.Next() {
		b := q.awaited.Value.(*Batch)
		if b.ctx.Err() == nil || b.mixesCallers || slices.ContainsFunc(b.tickets, func(t *ticket) bool { return t.load.IsShared() }) {
			return b
		}
	}
	return q.newest()
}

// nextOfSameLoader returns a neighbor in the queue that the same loader has submitted, on another goroutine. It returns nil if there is none.
func (b *Batch) nextOfSameLoader() *Batch {
	for _, e := range []*list.Element{b.element.Prev(), b.element.Next()} {
		if e != nil && b.outer != nil && e.Value.(*Batch).outer == b.outer {
			return e.Value.(*Batch)
		}
	}
	return nil
}

// enqueueLocked puts a batch at the end of the queue of its class, or behind the others of its loader.
func (c *Controller) enqueueLocked(b *Batch) {
	now := clock.Now()
	class := class{depth: b.depth, size: (bits.Len(uint((b.Len()-1)/c.keysPerCall(b))) + 2) / 3, isBackground: b.isInBackground()}
	i := slices.IndexFunc(c.queues, func(q *queue) bool { return q.class == class })
	if i < 0 {
		q := &queue{class: class, cache: c, lastTurn: c.pool.turns, movedAt: now, lastOf: make(map[*Batch]*Batch)}
		q.timer = time.AfterFunc(reviewInterval, q.review)
		i, c.queues, c.pool.queues = len(c.queues), append(c.queues, q), append(c.pool.queues, q)
	}
	q := c.queues[i]
	b.queuedAt, b.lateAt = now, clock.After(now, q.patience(b))
	b.queue, b.element = q, q.batches.PushBack(b)
	if last := q.lastOf[b.outer]; last != nil && b.outer != nil {
		q.batches.MoveAfter(b.element, last.element)
	}
	q.lastOf[b.outer] = b
	q.awaited = cmp.Or(q.awaited, b.element)
	q.count(b, 1)
}

func (q *queue) count(b *Batch, sign int) {
	q.keys += sign * b.Len()
	q.weight += sign * min(b.weight, maxCountedKeys)
}

// takeFrom returns the result of take, which moves loads out of a queued batch. If none are left, the batch leaves the queue.
func (q *queue) takeFrom(b *Batch, take func() *Batch) *Batch {
	q.count(b, -1)
	taken := take()
	if q.count(b, 1); b.Len() == 0 {
		q.remove(b)
	}
	return taken
}

func (q *queue) remove(b *Batch) {
	q.count(b, -1)
	if q.awaited == b.element {
		q.awaited = b.element.Next()
	}
	if q.batches.Remove(b.element); q.lastOf[b.outer] == b {
		delete(q.lastOf, b.outer)
	}
	if b.queue, b.element = nil, nil; q.begun == b {
		q.begun = nil
	}
	if c, isThis := q.cache, func(other *queue) bool { return other == q }; q.batches.Len() == 0 {
		c.queues, c.pool.queues = slices.DeleteFunc(c.queues, isThis), slices.DeleteFunc(c.pool.queues, isThis)
		q.timer.Stop()
	}
}

// queuedLocked returns the sums of the keys and the weights of the cache's queues.
func (c *Controller) queuedLocked() (keys, weight int) {
	for _, q := range c.queues {
		keys, weight = keys+q.keys, weight+q.weight
	}
	return keys, weight
}
