// Package admission limits how many calls of a cache's loader run at once. It knows keys and permits, and nothing of
// entries or callers.
//
// Loads come as a [Batch] to [Controller.Submit], and pass two limits:
//
//  1. keylimit.go lets each key have two loads at most, so that one key whose loads hang cannot take all permits.
//  2. permits.go has MaxLoads permits, and bounded queues for the batches that wait for one.
//
// What gets a permit is passed to [Config].Run. The rest is passed to [Config].Refuse.
package admission

import (
	"context"
	"sync/atomic"
	"time"
)

// A Load is the load of one key.
type Load interface {
	Key() string

	// IsNested reports whether a loader waits for the load, because it has called Get.
	IsNested() bool
}

// A Reason says why loads are refused.
type Reason uint8

const (
	// Overloaded means that no permit is free, and that the queue is full or slow.
	Overloaded Reason = iota

	// KeyHangs means that LoadsPerKey loads of the key still run after LoadTimeout.
	KeyHangs
)

// A Config describes a Controller.
type Config struct {
	MaxLoads    int  // the number of permits
	IsBatch     bool // the loader takes many keys in one call
	MaxBatch    int  // how many, if it does
	LoadTimeout time.Duration

	// Run calls the loader for a batch that has a permit. It is called on a new goroutine, and must call [Controller.Done]
	// when the loader has returned.
	Run func(b *Batch)

	// Refuse ends loads that will not run.
	Refuse func(loads []Load, why Reason)

	// Merge makes a load end with the result of an earlier load of the same key, which has not begun. It is called with a
	// lock held.
	Merge func(earlier, later Load)

	// StandsIn reports whether the process also loads the keys of other processes. Then more loads may wait, for longer.
	StandsIn func() bool
}

// A Controller admits the loads of one cache. Its methods are safe for concurrent use.
type Controller struct {
	cfg     Config
	keys    keyLimit
	permits permits
}

// New returns a Controller whose permits are all free.
func New(cfg Config) *Controller {
	c := &Controller{cfg: cfg}
	c.keys.isBatch, c.keys.merge = cfg.IsBatch, cfg.Merge
	c.permits = permits{max: cfg.MaxLoads, maxKeys: 1, loadTimeout: cfg.LoadTimeout, run: cfg.Run, shed: c.shed, standsIn: cfg.StandsIn}
	if cfg.IsBatch {
		c.permits.maxKeys = cfg.MaxBatch
	}
	return c
}

// Submit runs, queues or refuses the loads of a batch, which the caller must not use afterwards. It does not wait. The batch
// may be split, or merged with others, before it runs.
func (c *Controller) Submit(b *Batch) {
	suspects, hanging := c.keys.enter(b)
	c.refuseHanging(hanging)
	if len(suspects) > 0 {
		c.permits.enter(&Batch{ctx: b.ctx, loads: suspects, mixesCallers: b.mixesCallers, keyByKey: true})
	}
	if len(b.loads) > 0 {
		c.permits.enter(b)
	}
}

// Done notes that the loader of a batch has returned, and frees its permit and its keys.
func (c *Controller) Done(b *Batch) {
	waiting := c.keys.leave(b)
	c.permits.leave(b)
	if waiting != nil {
		c.Submit(waiting)
	}
}

// Overdue notes that the loader of a batch still runs after LoadTimeout. It keeps its permit until Done.
func (c *Controller) Overdue(b *Batch) { c.refuseHanging(c.keys.expire(b)) }

// Lend gives the permit of a batch to the next one, because its loader is about to wait for other keys. Otherwise loaders
// could hold all permits, and wait for nested loads that need one.
func (c *Controller) Lend(b *Batch) { c.permits.lend(b) }

// Reclaim undoes Lend, even if other goroutines of the loader still wait for keys. It waits for a permit until ctx ends.
func (c *Controller) Reclaim(ctx context.Context, b *Batch) error { return c.permits.reclaim(ctx, b) }

// Busy returns how many batches have a permit, and how many keys wait for one.
func (c *Controller) Busy() (running, queued int) { return c.permits.busy() }

// shed refuses a batch for which the queue has no room, or that has waited for too long.
func (c *Controller) shed(b *Batch) {
	waiting := c.keys.leave(b)
	c.cfg.Refuse(b.loads, Overloaded)
	if waiting != nil {
		c.Submit(waiting)
	}
}

func (c *Controller) refuseHanging(loads []Load) {
	if len(loads) > 0 {
		c.cfg.Refuse(loads, KeyHangs)
	}
}

// A Batch is a group of loads. When it runs it is one call of the loader, which has one key unless that is a batch loader.
type Batch struct {
	ctx          context.Context
	loads        []Load
	first        [1]Load // the memory of loads, if there is only one
	mixesCallers bool
	keyByKey     bool // even a batch loader gets its keys one by one
	isNested     bool // a loader waits for one of its loads

	// Guarded by the mutex of the permits.
	holding      holding
	queuedAt     int64 // when it was first queued
	waitingSince int64 // when it last went to the tail of the queue

	isOverdue bool // guarded by the mutex of the keyLimit
	isDone    atomic.Bool
}

// NewBatch returns an empty batch with room for n loads. ctx has the values for the loader. mixesCallers says that the loads
// are not all for the caller of ctx.
func NewBatch(ctx context.Context, n int, mixesCallers bool) *Batch {
	b := &Batch{ctx: ctx, mixesCallers: mixesCallers}
	if b.loads = b.first[:0]; n > 1 {
		b.loads = make([]Load, 0, n)
	}
	return b
}

// Add adds a load to a batch that has not been submitted.
func (b *Batch) Add(l Load) { b.loads = append(b.loads, l) }

// Loads returns the loads of a batch that runs. The caller must not change the slice.
func (b *Batch) Loads() []Load { return b.loads }

// Context returns the context of the batch. If mixesCallers is true, the loader should get none of its values: they are those
// of one caller among several.
func (b *Batch) Context() (_ context.Context, mixesCallers bool) { return b.ctx, b.mixesCallers }

// IsDone reports whether [Controller.Done] was called for the batch.
func (b *Batch) IsDone() bool { return b.isDone.Load() }

// split moves the first n loads to a batch of their own.
func (b *Batch) split(n int) *Batch {
	head := &Batch{ctx: b.ctx, loads: b.loads[:n:n], mixesCallers: b.mixesCallers, keyByKey: b.keyByKey, isNested: b.isNested}
	b.loads = b.loads[n:]
	return head
}

// absorb adds the loads of another caller's batch.
func (b *Batch) absorb(other *Batch) {
	b.loads, b.mixesCallers = append(b.loads, other.loads...), true
}
