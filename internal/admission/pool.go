package admission

import (
	"cmp"
	"slices"
	"sync"
)

// A Pool has the permits that several caches share, and decides who gets a free one. A cache that shares none has a
// pool of its own, without a limit: the zero value. Its methods are safe for concurrent use.
type Pool struct {
	mu       sync.Mutex // guards the fields below, and all Controllers of the pool
	permits  permits
	resuming []*Batch // whose loaders wait in Reclaim, in the order in which they began to
	queues   []*queue // of all caches; none is empty
	turns    uint64   // counts the calls that have started from a queue
}

// NewPool returns a pool with so many permits, or without a limit if that is 0 or less.
//
// It has one spare call at each depth. Without it, loaders that wait for peers would leave a fifth of four permits idle. More would
// fill the permits better still, but a loader may hold a connection while it waits, and its nested load needs one that is left
// (TestLoadersThatHoldConnectionsLeaveTheSpareOnesToNestedLoads).
func NewPool(limit int) *Pool { return &Pool{permits: permits{limit: max(limit, 0), spare: 1}} }

// Usage returns how many calls of loaders run in all caches of the pool, and its limit, which is 0 if it has none.
func (p *Pool) Usage() (running, limit int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.permits.running, p.permits.limit
}

// grantLocked resumes loaders, and then starts queued batches, while there are permits for them.
func (p *Pool) grantLocked() {
	p.resuming = slices.DeleteFunc(p.resuming, (*Batch).tryResumeLocked)
	for {
		var best *queue
		for _, q := range p.queues {
			if q.cache.canStartLocked(q.depth) && !q.yields() && (best == nil || q.goesBefore(best)) {
				best = q
			}
		}
		if best == nil {
			return
		}
		p.turns++
		best.lastTurn = p.turns
		best.cache.takeTurnLocked(best)
	}
}

// yields reports whether a queue has only reloads, while callers wait in its cache.
func (q *queue) yields() bool {
	return q.isBackground && slices.ContainsFunc(q.cache.queues, func(other *queue) bool {
		return !other.isBackground && q.cache.canStartLocked(other.depth)
	})
}

// goesBefore reports whether a queue gets a free permit rather than another.
//
// The queue whose cache runs the fewest calls of its depth goes first. So all caches that have work get equal numbers of permits,
// however long their queues are and their loads take, and so do nested and direct loads. Queues with equal numbers take turns.
// To put nested loads first would let a flood of pages shut out the callers who want a single row.
func (q *queue) goesBefore(other *queue) bool {
	return cmp.Or(cmp.Compare(q.running(), other.running()), cmp.Compare(q.lastTurn, other.lastTurn)) < 0
}
