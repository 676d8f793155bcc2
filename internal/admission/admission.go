// Package admission decides when the loader of a cache is called, so that the origin gets a limited number of calls at
// once. It knows keys and permits, and nothing of entries or callers.
//
// The loads of one caller come as a [Batch] to [Controller.Submit], and go this way:
//
//  1. keylimit.go lets each key have two loads at most, so that one key whose loads hang cannot take all permits.
//  2. A call of the loader needs a permit of its cache, and one of the [Pool] that the cache may share with others. It keeps
//     both until the loader returns (permits.go).
//  3. Without permits, the batch waits in its cache's queue (queue.go). pool.go chooses the cache that gets a free permit.
//  4. A batch that would wait too long is refused (overload.go).
//
// What gets its permits is passed to [Config].Run, and what is refused to [Config].Refuse.
//
// # Nested loads
//
// A loader may get other keys, and keeps its permits while it waits for them. So all permits may be held by loaders that wait
// for loads which need a permit too. Two rules prevent that deadlock:
//
//   - Each load has a depth, which is greater than that of every loader that waits for it. If a loader begins to wait for a load
//     that is queued or running already, that load becomes deeper: see [Controller.Deepen].
//   - Each depth from 1 on has one extra permit.
//
// The deepest queued load then lacks a permit only while a load that is at least as deep holds the extra one. All that this
// load waits for is deeper still, and so is running. Hence it ends.
package admission

import (
	"iter"
	"time"

	"github.com/peercache/peercache/internal/clock"
)

// MaxDepth is the greatest depth of a load (arbitrary: deeper than folders are).
const MaxDepth = 256

// A Load is the load of one key. Its methods are called with a lock held.
type Load interface {
	Key() string

	// Depth is the length of the longest chain of loaders that wait for the load, each for the next. It is 0 if only callers
	// outside of loaders wait, and it never falls.
	Depth() int

	// RaiseDepth makes Depth at least so great.
	RaiseDepth(depth int)

	// IsInBackground reports whether no caller waits for the load, because the key has a value that is still served.
	IsInBackground() bool
}

// A Reason says why loads are refused.
type Reason uint8

const (
	// CacheOverloaded means that the loads would wait too long for a permit of their cache.
	CacheOverloaded Reason = iota

	// PoolOverloaded means that their cache has a free permit, and that they would wait too long for one of its pool.
	PoolOverloaded

	// KeyHangs means that LoadsPerKey loads of the key still run after LoadTimeout.
	KeyHangs
)

// A Config describes a Controller.
type Config struct {
	MaxLoads    int   // the number of the cache's own permits
	Pool        *Pool // nil if the cache shares no permits
	IsBatch     bool  // the loader takes many keys in one call
	MaxBatch    int   // how many, if it does
	LoadTimeout time.Duration

	// Run calls the loader for a batch that has its permits. It is called on a new goroutine, and must call [Controller.Done]
	// when the loader has returned.
	Run func(b *Batch)

	// Refuse ends loads that will not run.
	Refuse func(loads []Load, why Reason)

	// Merge makes a load end with the result of an earlier load of the same key, which has not begun. The earlier load
	// is to be as deep as the later one from then on. Merge is called with a lock held.
	Merge func(earlier, later Load)
}

// A Controller admits the loads of one cache. Its methods are safe for concurrent use.
type Controller struct {
	cfg     Config
	maxKeys int   // in one call of the loader
	pool    *Pool // its mutex guards the fields below, and the batches of this Controller

	keys     keyLimit
	permits  permits
	queue    queue
	pace     pace
	lastTurn uint64      // the pool's count of turns when a queued batch of this cache last started
	timer    *time.Timer // runs review while the queue has batches; otherwise nil
	refusals []refusal   // that unlock has to report
}

// A refusal is a call of Config.Refuse.
type refusal struct {
	loads []Load
	why   Reason
}

// New returns a Controller whose permits are all free.
func New(cfg Config) *Controller {
	c := &Controller{cfg: cfg, maxKeys: 1, pool: cfg.Pool, keys: make(keyLimit), permits: permits{limit: cfg.MaxLoads}}
	if c.pool == nil {
		c.pool = new(Pool)
	}
	if cfg.IsBatch {
		c.maxKeys = cfg.MaxBatch
	}
	return c
}

// Submit runs, queues or refuses the loads of a batch, which the caller must not use afterwards. It does not wait. The batch
// may be split, or merged with others, before it runs.
func (c *Controller) Submit(b *Batch) {
	c.pool.mu.Lock()
	defer c.unlock()
	c.submitLocked(b)
}

// Done notes that the loader of a batch has returned, and frees its permits and its keys.
func (c *Controller) Done(b *Batch) {
	c.pool.mu.Lock()
	defer c.unlock()
	c.permits.release(b.ownPermit)
	c.pool.releaseLocked(b)
	c.pool.grantLocked()
	c.freeKeysLocked(b)
}

// Overdue notes that the loader of a batch still runs after LoadTimeout. It keeps its permits until Done.
func (c *Controller) Overdue(b *Batch) {
	c.pool.mu.Lock()
	defer c.unlock()
	if !b.IsDone() {
		b.isOverdue = true
		c.refuseHangingLocked(b)
	}
}

// Nests notes that a loader of the cache is about to wait for other keys. From then on the cache and its pool have extra
// permits for nested loads. Until then they need none, because each of their loaders ends by itself.
func (c *Controller) Nests() {
	c.pool.mu.Lock()
	defer c.unlock()
	if !c.permits.hasExtras {
		c.permits.hasExtras, c.pool.permits.hasExtras = true, true
		c.pool.grantLocked()
	}
}

// Deepen notes that the Depth of loads may have grown, because a loader has begun to wait for them. Queued loads move ahead.
// A running batch tells its loader through [Batch.Depth], and that has to deepen the loads for which it waits in turn.
func (c *Controller) Deepen(keys []string) {
	c.pool.mu.Lock()
	defer c.unlock()
	c.deepenLocked(keys)
}

// Busy returns how many batches run, and how many keys wait for a permit. hasPermit says that a new batch would run at once.
func (c *Controller) Busy() (running, queued int, hasPermit bool) {
	c.pool.mu.Lock()
	defer c.unlock()
	return c.permits.held(), c.queue.keys, c.queue.isEmpty() && c.hasPermitsLocked(0)
}

// unlock releases the mutex, and then reports the loads that were refused while it was held.
func (c *Controller) unlock() {
	refusals := c.refusals
	c.refusals = nil
	c.pool.mu.Unlock()
	for _, r := range refusals {
		c.cfg.Refuse(r.loads, r.why)
	}
}

func (c *Controller) submitLocked(b *Batch) {
	suspects := c.limitKeysLocked(b)
	for part := range c.byDepth(suspects) {
		c.startOrQueueLocked(part)
	}
	for part := range c.byDepth(b) {
		c.startOrQueueLocked(part)
	}
}

// byDepth iterates over the parts of a batch that is in no queue, and sets their depths. The keys of a batch loader stay together,
// at the depth of the deepest. Other loads are calls of their own, and must not pass the limit for the sake of another key.
func (c *Controller) byDepth(b *Batch) iter.Seq[*Batch] {
	return func(yield func(*Batch) bool) {
		for b != nil && b.Len() > 0 {
			var deeper *Batch
			switch least, most := b.depthsOfLoads(); {
			case c.cfg.IsBatch || least == most:
				b.depth = most
			default:
				b.depth = least
				deeper = b.takeDeeper()
			}
			if b.Len() > 0 && !yield(b) {
				return
			}
			b = deeper
		}
	}
}

// startOrQueueLocked starts as much of a batch as may run now. The rest is queued, unless it would wait too long.
func (c *Controller) startOrQueueLocked(b *Batch) {
	for c.hasPermitsLocked(b.depth) { // then no queued batch could have used them
		if b.Len() <= c.keysPerCall(b) {
			c.startLocked(b)
			return
		}
		c.startLocked(b.takeFirst(c.keysPerCall(b)))
		b.hasBegun = true
	}
	b.queuedAt = clock.Now()
	if c.queue.isFull() || c.wouldWaitTooLongLocked(b, c.queue.outermost(), c.pace.interval(b.queuedAt)) {
		c.refuseLocked(b)
		return
	}
	c.enqueueLocked(b)
}

// keysPerCall returns how many keys of a batch the loader can take at once.
func (c *Controller) keysPerCall(b *Batch) int {
	if b.keyByKey {
		return 1
	}
	return c.maxKeys
}

func (c *Controller) hasPermitsLocked(depth int) bool {
	return c.permits.has(depth) && c.pool.permits.has(depth)
}

func (c *Controller) startLocked(b *Batch) {
	b.state, b.ownPermit = running, c.permits.take(b.depth)
	c.pool.takeLocked(b)
	go c.cfg.Run(b)
}

// enqueueLocked puts a batch at the end of the queue.
func (c *Controller) enqueueLocked(b *Batch) {
	b.state, b.waitingSince = queued, clock.Now()
	c.queue.push(b, c.workOf(b))
	c.queueChangedLocked()
}

// queueChangedLocked keeps what depends on the queue up to date: the pool's list of waiting caches, the timer and the pace.
func (c *Controller) queueChangedLocked() {
	switch isEmpty := c.queue.isEmpty(); {
	case !isEmpty && c.timer == nil:
		c.pool.addWaitingLocked(c)
		c.timer = time.AfterFunc(reviewInterval, c.review)
	case isEmpty && c.timer != nil:
		c.pool.removeWaitingLocked(c)
		c.timer.Stop()
		c.timer = nil
	}
	switch running := c.permits.held(); {
	case c.queue.outermost().callers == 0:
		c.pace = pace{}
	case !c.pace.isMeasured() && running > 0:
		c.pace.begin(running, clock.Now())
	}
}

// nextLocked returns the queued batch that is to run next, nil if none can have permits. Deeper loads go first: each of them lets
// a loader go on that holds a permit.
func (c *Controller) nextLocked() *Batch {
	for b := range c.queue.heads {
		if c.hasPermitsLocked(b.depth) {
			return b
		}
	}
	return nil
}

// takeTurnLocked starts one call of the loader for the result of nextLocked. If that batch has more keys, these go to the end of
// the queue, so that a long GetMany takes turns with other callers.
func (c *Controller) takeTurnLocked(b *Batch) {
	c.queue.remove(b)
	call := b
	if n := c.keysPerCall(b); b.Len() > n {
		call, b.hasBegun, b.waitingSince = b.takeFirst(n), true, clock.Now()
		c.queue.push(b, c.workOf(b))
	}
	// Nested batches are not merged: the loader of one key could then wait for another key of the same call.
	for call.depth == 0 {
		next := c.queue.head(0)
		if next == nil || call.Len()+next.Len() > min(c.keysPerCall(call), c.keysPerCall(next)) {
			break
		}
		c.queue.remove(next)
		call.absorb(next)
	}
	if call.depth == 0 {
		c.pace.countTurn()
	}
	c.startLocked(call)
	c.queueChangedLocked()
}

// refuseLocked refuses a batch that is in no queue.
func (c *Controller) refuseLocked(b *Batch) {
	why := CacheOverloaded
	if c.permits.has(b.depth) {
		why = PoolOverloaded
	}
	c.refusals = append(c.refusals, refusal{b.loads(), why})
	c.freeKeysLocked(b)
}

// deepenLocked gives the batches of the keys' loads the depths of these loads.
func (c *Controller) deepenLocked(keys []string) {
	var shallow []*Batch // queued, with a load that is deeper than the batch
	isShallow := make(map[*Batch]bool)
	for _, key := range keys {
		c.passDepthToAdmittedLocked(key)
		for t := range c.keys.tickets(key) {
			switch b, depth := t.batch, depthOf(t.load); {
			case depth <= b.depth:
			case b.state == running:
				b.raiseDepth(depth)
			case b.state == queued && !isShallow[b]:
				shallow, isShallow[b] = append(shallow, b), true
			}
		}
	}
	for _, b := range shallow {
		if !b.isQueuedWithDeeperLoad() {
			continue // a load that was submitted again in the loop above has moved it
		}
		deeper := b.takeDeeper()
		if b.Len() == 0 {
			c.queue.remove(b)
		} else {
			c.queue.update(b, c.workOf(b))
		}
		for part := range c.byDepth(deeper) {
			c.enqueueLocked(part)
		}
	}
	if len(shallow) > 0 {
		c.pool.grantLocked()
	}
}

func depthOf(l Load) int { return min(l.Depth(), MaxDepth) }
