package admission

import (
	"container/list"
	"context"
	"slices"
	"sync/atomic"
	"time"
)

// A Batch is a group of loads. When it is submitted, these are the loads of one caller. When it runs it is one call of the
// loader, which has one key unless that is a batch loader.
type Batch struct {
	ctx          context.Context
	outer        *Batch    // whose loader is the caller; nil if that is no loader of this process
	deadline     time.Time // of the caller outside of all loaders; zero if this process knows none
	mixesCallers bool
	keyByKey     bool // even a batch loader gets its keys one by one

	// Guarded by the mutex of the pool. The tickets are constant once the batch runs.
	tickets     []*ticket
	weight      int  // of the tickets: see weightOf
	waitsForKey bool // its only load waits until another load of the key has returned
	depth       int

	// While the batch is queued. queue is nil at other times.
	queue            *queue
	element          *list.Element
	queuedAt, lateAt int64 // see patience

	// While it runs. cache is nil until then.
	cache      *Controller
	startDepth int
	deeper     chan struct{} // is closed when depth grows; nil while nobody asks
	waits      int           // calls of Lend that have had no Reclaim yet
	resumed    chan struct{} // is closed to end the wait in Reclaim; nil while the loader does not wait there
	hasGivenUp bool          // the context of that wait has ended
	hasPermits bool
	isOverdue  bool

	isDone atomic.Bool

	// The memory of tickets, if there is only one.
	firstTicket  [1]ticket
	firstPointer [1]*ticket
	spareTickets []ticket
}

// A ticket stands for a load from its Submit until it is done or refused, in whichever batch it is.
type ticket struct {
	load  Load
	batch *Batch
	next  *ticket // of the same key
}

// NewBatch returns an empty batch with room for n loads. ctx is that of their caller, and has the values for the loader.
// mixesCallers says that the loads are not all for that caller.
func NewBatch(ctx context.Context, n int, mixesCallers bool) *Batch {
	b := &Batch{ctx: ctx, mixesCallers: mixesCallers}
	b.deadline, _ = ctx.Deadline()
	if b.tickets, b.spareTickets = b.firstPointer[:0], b.firstTicket[:]; n > 1 {
		b.tickets, b.spareTickets = make([]*ticket, 0, n), make([]ticket, n)
	}
	return b
}

// NestIn notes that the caller of a new batch is the loader of another.
func (b *Batch) NestIn(outer *Batch) { b.outer, b.deadline = outer, outer.deadline }

// Add adds one of the n loads to a new batch.
func (b *Batch) Add(l Load) {
	t := &b.spareTickets[0]
	t.load, b.spareTickets = l, b.spareTickets[1:]
	b.adopt(t)
}

// Len returns the number of loads of a batch that runs.
func (b *Batch) Len() int { return len(b.tickets) }

// Load returns the i-th load of a batch that runs.
func (b *Batch) Load(i int) Load { return b.tickets[i].load }

// Context returns the context of the batch's caller, which may have ended. If mixesCallers is true, the loader should get none
// of its values: they are those of one caller among several.
func (b *Batch) Context() (_ context.Context, mixesCallers bool) { return b.ctx, b.mixesCallers }

// Depth returns the depth of a batch that runs, and a channel that is closed when [Controller.Deepen] has raised it.
func (b *Batch) Depth() (depth int, raised <-chan struct{}) {
	b.cache.pool.mu.Lock()
	defer b.cache.pool.mu.Unlock()
	if b.deeper == nil {
		b.deeper = make(chan struct{})
	}
	return b.depth, b.deeper
}

// IsDone reports whether [Controller.Done] was called for the batch.
func (b *Batch) IsDone() bool { return b.isDone.Load() }

func (b *Batch) raiseDepth(depth int) {
	if b.depth = depth; b.deeper != nil {
		close(b.deeper)
		b.deeper = nil
	}
}

func (b *Batch) depthsOfLoads() (least, most int) {
	least = MaxDepth
	for _, t := range b.tickets {
		depth := depthOf(t.load)
		least, most = min(least, depth), max(most, depth)
	}
	return least, most
}

func (b *Batch) loads() []Load {
	loads := make([]Load, len(b.tickets))
	for i, t := range b.tickets {
		loads[i] = t.load
	}
	return loads
}

func (b *Batch) isInBackground() bool {
	return !slices.ContainsFunc(b.tickets, func(t *ticket) bool { return !t.load.IsInBackground() })
}

// sibling returns an empty batch of the same caller.
func (b *Batch) sibling() *Batch {
	s := &Batch{ctx: b.ctx, outer: b.outer, deadline: b.deadline, mixesCallers: b.mixesCallers, keyByKey: b.keyByKey, depth: b.depth}
	s.tickets = s.firstPointer[:0]
	return s
}

func (b *Batch) adopt(tickets ...*ticket) {
	for _, t := range tickets {
		t.batch = b
		b.weight += weightOf(t.load)
	}
	b.tickets = append(b.tickets, tickets...)
}

// takeAll empties the batch. The result shares its memory with the tickets that the batch adopts next.
func (b *Batch) takeAll() []*ticket {
	all := b.tickets
	b.tickets, b.weight = all[:0], 0
	return all
}

// takeFirst moves the first n loads to a batch of their own.
func (b *Batch) takeFirst(n int) *Batch {
	first := b.sibling()
	first.adopt(b.tickets[:n]...)
	b.tickets, b.weight = b.tickets[n:], b.weight-first.weight
	return first
}

// takeDeeper moves the loads that are deeper than the batch to a batch of their own. A loader waits for these, even if their
// first caller has gone.
func (b *Batch) takeDeeper() *Batch {
	deeper := b.sibling()
	deeper.ctx, deeper.deadline = context.WithoutCancel(b.ctx), time.Time{}
	for _, t := range b.takeAll() {
		if depthOf(t.load) > b.depth {
			deeper.adopt(t)
		} else {
			b.adopt(t)
		}
	}
	return deeper
}

// absorb adds the loads of another caller's batch.
func (b *Batch) absorb(other *Batch) {
	b.adopt(other.tickets...)
	b.mixesCallers = true
}
