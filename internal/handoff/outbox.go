package handoff

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/wire"
)

const (
	// crowdedQueue is the length of a queue at which a sweep waits: one request is under way, and the next is ready.
	crowdedQueue = 2 * wire.MaxKeys

	// maxQueue bounds a queue for callers that cannot wait. A sweep finds the entries beyond it (arbitrary: 5 MiB).
	maxQueue = 1 << 16

	// After a failure the peer is tried again after firstRetry, which doubles up to lastRetry. The first is short,
	// because most failures are of a peer that is about to learn of the new ring. A leaving process has no time to lose.
	firstRetry       = 25 * time.Millisecond
	lastRetry        = 2 * time.Second
	lastRetryLeaving = 250 * time.Millisecond

	// settleTime is how long after a change of the ring an answer without a receipt does not count. The peer may be
	// about to create the cache. Or it is of an earlier release, and drops entries until it has the new ring.
	settleTime = 500 * time.Millisecond
)

var (
	errDeclined = errors.New("peercache: the peer is no holder by its own ring")
	errTooEarly = errors.New("peercache: the peer may not be ready for the entries")
)

// A parcel is an entry on its way to one or more peers. The value is looked up when it is its turn.
type parcel struct {
	cache Cache
	key   string
	slot  int
	why   Reason
	heat  uint32 // as in wire.Entry: 0 unless a sweep has found the entry

	// holders is as in wire.Entry, by the view in which the parcel's peers were chosen.
	holders uint64

	// givenUpIn is the view in which this process is no holder of the entry, or nil.
	givenUpIn *view

	// Guarded by the Mover's mutex.
	unanswered int  // peers that have yet to answer
	unproven   bool // one of them has answered without a receipt
}

// An outbox sends entries to one peer, one request after the other. So Gets share the way with one request at most,
// and the handoff is as fast as the peer and the network allow.
type outbox struct {
	mover   *Mover
	courier courier
	ctx     context.Context // ends when the outbox is closed
	cancel  context.CancelFunc
	retry   time.Duration // the last pause after a failure; of the sending goroutine

	// Guarded by the Mover's mutex.
	boot   uint64  // of the peer, 0 if unknown
	lacks  slotSet // the slots in which the peer may lack entries, for the next sweep
	due    slotSet // the same, for the sweep that has begun
	queue  []*parcel
	swept  int   // parcels of a sweep in the queue
	missed int64 // parcels that wait for the next sweep
	busy   bool  // the sending goroutine runs
	down   bool  // the last request has failed
}

func newOutbox(m *Mover, peer string) *outbox {
	o := &outbox{mover: m, courier: courier{mover: m, peer: peer}}
	o.ctx, o.cancel = context.WithCancel(context.Background())
	return o
}

func (o *outbox) needsSweepLocked() bool { return !o.down && !o.lacks.isEmpty() }
func (o *outbox) isCrowdedLocked() bool  { return !o.down && len(o.queue) >= crowdedQueue }

func (o *outbox) awaitRoomLocked(ctx context.Context) {
	if o.isCrowdedLocked() {
		o.mover.awaitLocked(ctx, func() bool { return !o.isCrowdedLocked() })
	}
}

// addLocked queues a parcel, or leaves it to a sweep. While the peer is down, only those wait in the queue that no sweep
// would find.
func (o *outbox) addLocked(p *parcel) {
	if o.down && p.why == Held || len(o.queue) >= maxQueue {
		o.missLocked(p)
		return
	}
	o.queue = append(o.queue, p)
	if p.heat > 0 {
		o.swept++
	}
	if !o.busy {
		if o.busy = true; !o.mover.cluster.Go(o.run) {
			o.closeLocked()
		}
	}
}

// missLocked leaves a parcel to the next sweep.
func (o *outbox) missLocked(p *parcel) {
	o.lacks.add(p.slot)
	o.missed++
}

// run sends what is queued, batch by batch.
func (o *outbox) run() {
	defer context.AfterFunc(o.mover.cluster.Lifetime(), o.close)()
	for batch := o.next(); len(batch) > 0; batch = o.next() {
		c := batch[0].cache
		if err := o.deliver(batch); err != nil {
			o.awaitPeer(c, err)
		}
	}
}

// next returns the next parcels that can share a request. If there are none, the sending goroutine has to end.
func (o *outbox) next() []*parcel {
	o.mover.mu.Lock()
	defer o.mover.mu.Unlock()
	batch := o.queue[:min(len(o.queue), wire.MaxKeys)]
	differs := func(p *parcel) bool {
		return p.cache != batch[0].cache || (p.why == Rescued) != (batch[0].why == Rescued)
	}
	if n := slices.IndexFunc(batch, differs); n >= 0 {
		batch = batch[:n]
	}
	if o.busy = len(batch) > 0; !o.busy {
		o.queue = nil
	}
	return batch
}

// deliver sends the first parcels of a batch, as many as fit into a request, and takes them from the queue if the peer
// answers.
func (o *outbox) deliver(batch []*parcel) error {
	m, v := o.mover, o.mover.view.Load()
	a, err := o.courier.push(o.ctx, batch, !v.leaving && batch[0].why != Rescued)
	switch {
	case err != nil:
		return err
	case !a.proven && !v.leaving && batch[0].why != Rescued && time.Duration(clock.Now()-v.since) < settleTime:
		return errTooEarly
	}
	batch = batch[:len(a.entries)]
	for _, i := range o.settle(batch, a) {
		// Under another view the peer may have handed the entry back, and rely on this process.
		switch p, entry := batch[i], a.entries[i]; {
		case p.givenUpIn.leaving: // no copy: peers that do not know of the leave still ask for it
			p.cache.Retire(entry)
		case !p.unproven:
			p.cache.Demote(entry, func() bool { return m.view.Load() == p.givenUpIn })
		}
	}
	o.count(batch[0].cache, a)
	o.pop(batch)
	if a.accepted > 0 {
		o.retry = 0
	} else if len(a.declined) > 0 {
		return errDeclined
	}
	return nil
}

// settle notes the answer to parcels. It returns the indexes of those that this process gives up, and for which all
// peers have answered now.
func (o *outbox) settle(batch []*parcel, a answer) (givenUp []int) {
	m := o.mover
	m.mu.Lock()
	defer m.mu.Unlock()
	for i, p := range batch {
		if a.declined[i] {
			o.missLocked(p)
			continue
		}
		p.unanswered--
		p.unproven = p.unproven || !a.proven
		if p.unanswered == 0 && p.givenUpIn != nil && a.entries[i] != nil {
			givenUp = append(givenUp, i)
		}
		if p.heat > 0 && m.leave != nil {
			m.leave.answeredLocked(p, a.refused)
		}
	}
	return givenUp
}

// count adds an answer to the statistics.
func (o *outbox) count(c Cache, a answer) {
	m := o.mover
	c.Delivered(a.accepted - a.dropped)
	m.sent.Add(int64(a.accepted - a.dropped))
	m.leftBehind.Add(int64(a.dropped))
	if a.dropped > 0 && m.fullLog.Allow() {
		m.cluster.Logger().Info("peercache: a peer has no room for the coldest entries of a handoff: they are loaded again when needed",
			"peer", o.courier.peer, "fix", "raise MaxBytes, or start new nodes before old ones stop")
	}
}

// pop removes a batch from the queue.
func (o *outbox) pop(batch []*parcel) {
	o.mover.mu.Lock()
	defer o.mover.mu.Unlock()
	if o.ctx.Err() != nil {
		return
	}
	for _, p := range batch {
		if p.heat > 0 {
			o.swept--
		}
	}
	clear(batch)
	o.queue = o.queue[len(batch):]
	o.mover.wakeLocked()
}

// awaitPeer leaves the queue to a sweep after a failure, and waits until the peer would accept entries of a cache. No
// sweep is made for a peer that is down.
func (o *outbox) awaitPeer(c Cache, err error) {
	for err != nil && o.fail(err) {
		longest := lastRetry
		if o.mover.Leaving() {
			longest = lastRetryLeaving
		}
		o.retry = min(max(2*o.retry, firstRetry), longest)
		if !pause(o.ctx, o.retry) {
			return
		}
		if err = o.courier.probe(o.ctx, c); isFinal(err) {
			err = nil
		}
	}
	o.mover.mu.Lock()
	defer o.mover.mu.Unlock()
	o.down = false
	o.mover.wakeLocked()
}

// fail notes that the peer is down. It reports whether the outbox is still open.
func (o *outbox) fail(err error) bool {
	m := o.mover
	m.mu.Lock()
	defer m.mu.Unlock()
	if o.ctx.Err() != nil {
		return false
	}
	queue := o.queue
	o.down, o.queue, o.swept = true, nil, 0
	for _, p := range queue {
		o.addLocked(p)
	}
	if m.leave != nil && isGone(err) {
		m.leave.gone = append(m.leave.gone, o.courier.peer)
		m.followLocked()
	}
	m.changed.Broadcast()
	return o.ctx.Err() == nil
}

func (o *outbox) close() {
	o.mover.mu.Lock()
	defer o.mover.mu.Unlock()
	o.closeLocked()
}

// closeLocked drops the queue, and ends the request that is under way: the peer is gone, or this process is.
func (o *outbox) closeLocked() {
	if o.ctx.Err() != nil {
		return
	}
	o.cancel()
	o.queue, o.swept = nil, 0
	delete(o.mover.outboxes, o.courier.peer)
	o.mover.changed.Broadcast()
}
