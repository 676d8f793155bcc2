package admission

import (
	"slices"
	"sync"
)

// A Pool has the permits that several caches share, and decides which cache gets a free one. A cache that shares none has a
// pool of its own, without a limit: the zero value. Its methods are safe for concurrent use.
type Pool struct {
	mu      sync.Mutex // guards the fields below, and all Controllers of the pool
	permits permits
	nested  int           // running batches that were nested when they started
	waiting []*Controller // those with queued batches
	turns   uint64        // counts the queued batches that have started
}

// NewPool returns a pool with so many permits, or without a limit if that is 0 or less.
func NewPool(limit int) *Pool { return &Pool{permits: permits{limit: max(limit, 0)}} }

// Usage returns how many calls of loaders run in all caches of the pool, and its limit, which is 0 if it has none.
func (p *Pool) Usage() (running, limit int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.permits.held(), p.permits.limit
}

func (p *Pool) takeLocked(b *Batch) {
	b.poolPermit = p.permits.take(b.depth)
	if b.startedNested = b.depth > 0; b.startedNested {
		p.nested++
	}
}

func (p *Pool) releaseLocked(b *Batch) {
	if p.permits.release(b.poolPermit); b.startedNested {
		p.nested--
	}
}

func (p *Pool) addWaitingLocked(c *Controller) { p.waiting = append(p.waiting, c) }

func (p *Pool) removeWaitingLocked(c *Controller) {
	p.waiting = slices.DeleteFunc(p.waiting, func(other *Controller) bool { return other == c })
}

// grantLocked starts queued batches while there are permits for them.
func (p *Pool) grantLocked() {
	for {
		var best candidate
		for _, c := range p.waiting {
			if next := (candidate{c, c.nextLocked()}); next.batch != nil && (best.batch == nil || p.prefersLocked(next, best)) {
				best = next
			}
		}
		if best.batch == nil {
			return
		}
		p.turns++
		best.cache.lastTurn = p.turns
		best.cache.takeTurnLocked(best.batch)
	}
}

// A candidate is the batch that a cache would run next.
type candidate struct {
	cache *Controller
	batch *Batch
}

// prefersLocked reports whether a goes before b.
//
// The cache with the fewest running calls goes first. So caches that all have work get equal numbers of permits, however
// long their queues are and their loads take, and a flooded cache cannot starve another. Caches with equal numbers take
// turns.
//
// Nested loads go before that, because they let loaders end that hold permits. But only while they hold less than half of the
// permits: the loaders of other processes could send enough of them to take all.
func (p *Pool) prefersLocked(a, b candidate) bool {
	if a.batch.depth != b.batch.depth && 2*p.nested < p.permits.limit {
		return a.batch.depth > b.batch.depth
	}
	if runningA, runningB := a.cache.permits.held(), b.cache.permits.held(); runningA != runningB {
		return runningA < runningB
	}
	return a.cache.lastTurn < b.cache.lastTurn
}
