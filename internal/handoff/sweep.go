package handoff

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
)

// This file finds the entries that peers may lack, and queues them for sending.
//
// Each peer has an outbox, in which events such as a ring change or a failed request mark hash
// slots as dirty. A sweep takes over those marks, and queues every entry in the dirty slots. It
// consists of several walks over the caches, so that fresh entries go before stale ones. A leaving
// process adds more walks, to send the entries with the most recent requests (the highest "heat")
// first. Any other process sweeps in the background, one sweep at a time.

const (
	// sweepDelay is the delay before each background sweep, so that several changes in a row share
	// one sweep. It is short, because another process may leave at any moment. A process with full
	// caches then needs the memory that its own handoff frees.
	sweepDelay = 10 * time.Millisecond

	// logInterval is the time between progress messages during a long handoff (arbitrary).
	logInterval = 2 * time.Second
)

// wakeLocked wakes the goroutines in awaitLocked, and starts a background sweep if a peer needs one
// and none is running. If the Mover is leaving or stopped, it cancels the background sweep instead,
// because Leave runs its own sweeps.
func (m *Mover) wakeLocked() {
	m.changed.Broadcast()
	switch {
	case m.leave != nil || m.stopped:
		if m.cancelSweep != nil {
			m.cancelSweep()
		}
	case m.cancelSweep == nil && m.anyLocked((*outbox).needsSweepLocked):
		ctx, cancel := context.WithCancel(m.cluster.Lifetime())
		m.cancelSweep = cancel
		if !m.cluster.Go(func() { m.sweepInBackground(ctx) }) {
			cancel()
		}
	}
}

// sweepInBackground runs one sweep for a process that is not leaving, and then starts the next one
// if needed. It ignores heat, because the order does not matter here: a new owner that needs an
// entry before it arrives asks the previous owner for it.
func (m *Mover) sweepInBackground(ctx context.Context) {
	if sleep(ctx, sweepDelay) {
		sentBefore := m.sent.Load()
		stopLogging := m.logProgress("peercache: handing off entries to their holders", func() int64 { return m.sent.Load() - sentBefore })
		m.sweep(ctx, 0)
		stopLogging()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.cancelSweep()
	m.cancelSweep = nil
	m.wakeLocked()
}

// sweep sends the entries in all dirty slots, and reports whether it finished before ctx ended. It
// walks the caches once for each of minHeats, sending the fresh entries with at least that heat.
// Then it does the same for the stale entries, including those that expired meanwhile.
//
// If the ring changes during a sweep, the sweep continues with the new ring. The change marks slots
// for the next sweep, which finds the entries that this one has already passed.
func (m *Mover) sweep(ctx context.Context, minHeats ...int) bool {
	// Take over the dirty slots, and select the caches that they apply to.
	m.mu.Lock()
	m.sweepBegan = clock.Now()
	for _, o := range m.outboxes {
		o.slotsInSweep.moveFrom(&o.slotsToSweep)
	}
	caches := slices.DeleteFunc(m.caches(), func(c Cache) bool {
		return !m.anyLocked(func(o *outbox) bool { return o.slotsInSweep.hasCache(c) })
	})
	m.mu.Unlock()

	// Start with the small caches, because a large one may use up all the time of a leave.
	slices.SortFunc(caches, bySize)
	for _, stale := range []bool{false, true} {
		for _, minHeat := range minHeats {
			m.walk(ctx, caches, minHeat, stale)
		}
	}

	// Clear the slots only if the sweep was complete. Otherwise a later sweep must cover them.
	m.mu.Lock()
	defer m.mu.Unlock()
	if ctx.Err() != nil {
		return false
	}
	for _, o := range m.outboxes {
		o.slotsInSweep = dirtySlots{}
	}
	return true
}

// walk makes one pass over the caches, and queues the entries that peers may lack and whose heat is
// at least minHeat. It visits either the stale entries or the fresh ones. It then waits until each
// of these entries has been sent, or deferred to the next sweep.
func (m *Mover) walk(ctx context.Context, caches []Cache, minHeat int, stale bool) {
	// In a large cluster few entries move, so the caches check an entry's slot before they copy it.
	// They do so while holding a lock under which m.mu must not be acquired, so give them a
	// snapshot of the dirty slots. Slots that are marked later start another sweep.
	var marked dirtySlots
	m.mu.Lock()
	for _, o := range m.outboxes {
		// This walk finds the deferred entries again, so avoid counting them twice.
		*o.deferredCountLocked(stale) = 0
		marked.addCopyOf(&o.slotsInSweep)
		marked.addCopyOf(&o.slotsToSweep)
	}
	m.mu.Unlock()
	for _, c := range caches {
		if ctx.Err() != nil {
			return
		}
		for key, heat := range c.Entries(marked.filterFor(c), minHeat, stale) {
			if ctx.Err() != nil {
				return
			}
			m.enqueueIfLacking(ctx, queuedEntry{
				cache: c, key: key, slot: slotOf(c, key),
				foundBySweep: true, isStale: stale, heat: uint32(heat),
			})
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.awaitLocked(ctx, func() bool { return !m.anyLocked(func(o *outbox) bool { return o.queuedBySweep > 0 }) })
}

// enqueueIfLacking queues e for those of its owner and replicas that may lack it. It waits while an
// outbox is backlogged, so that the sweep cannot run far ahead of the requests. That bounds the
// memory of the queues.
func (m *Mover) enqueueIfLacking(ctx context.Context, e queuedEntry) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if o := m.enqueueForHoldersLocked(e, func(o *outbox) bool { return o.slotsInSweep.has(&e) || o.slotsToSweep.has(&e) }); o != nil {
		o.awaitBacklogLocked(ctx)
	}
}

// logProgress logs message with the current result of count every logInterval, until stop is
// called.
func (m *Mover) logProgress(message string, count func() int64, args ...any) (stop func()) {
	ctx, stop := context.WithCancel(context.Background())
	began := clock.Now()
	m.cluster.Go(func() {
		for sleep(ctx, logInterval) {
			m.cluster.Logger().Info(message, append([]any{"n", count(), "after", time.Duration(clock.Now() - began)}, args...)...)
		}
	})
	return stop
}

func bySize(a, b Cache) int { return cmp.Compare(a.Len(), b.Len()) }

// sleep waits for d or until ctx ends. It returns false if ctx has ended.
func sleep(ctx context.Context, d time.Duration) bool {
	_ = clock.Sleep(ctx, d) // may return nil if the timer fires just as ctx ends
	return ctx.Err() == nil
}
