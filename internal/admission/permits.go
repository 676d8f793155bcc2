package admission

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/peercache/peercache/internal/clock"
)

const (
	// QueuePerPermit is how many batches may be queued for each permit. With loads of a few milliseconds, a queue four deep
	// is done within the time that a caller waits anyway; a longer one only delays the refusal.
	QueuePerPermit = 4

	// nestedPerPermit is the same for the batches of loaders (arbitrary: so many Gets may each loader run at once).
	nestedPerPermit = 64

	// QueueTimeout is how long a batch may wait in a queue without getting a permit.
	QueueTimeout = time.Second

	// standInTimeout is how long it may wait at a stand-in. The first new process of a deploy that changes the type of the
	// values loads all keys that it is asked for (arbitrary: it may work in place of ten processes).
	standInTimeout = 10 * QueueTimeout

	// reserveTime is how long the last permit is kept from new batches after a loader has begun to wait for other keys
	// (arbitrary: most keys come sooner). The new loaders might all wait for a lock or a connection that this loader holds
	// (TestLoaderWithLockGoesOnWithoutPlace).
	reserveTime = 100 * time.Millisecond

	// stallTime is how long no permit may have been returned before one loader that has got its keys goes on without a permit.
	// That ends a deadlock which the reserved permit has not prevented.
	stallTime = time.Second
)

// permits decide which batches run. Two bounded queues hold the next ones. Nested batches go first, because a load that has
// begun should end. The rest is shed: its callers get ErrOverloaded, here and on the peers that asked. No other node loads
// the key instead, because the origin would get the same load from there.
//
// A batch holds a permit only while its loader works. While the loader waits for other keys, it lends the permit.
type permits struct {
	max         int           // permits
	maxKeys     int           // in one call of the loader; queued batches are merged up to that
	loadTimeout time.Duration // bounds how long a batch with many keys stays queued while its parts run one by one
	run         func(*Batch)
	shed        func(*Batch)
	standsIn    func() bool

	mu          sync.Mutex // guards the fields below
	working     int        // batches that have a permit: max at most, and one more after a stall
	firstPermit int        // of these, batches that are not nested and have never lent it
	lenders     int        // batches whose loaders wait for other keys
	outermost   int        // batches that have begun, and for which no loader waits
	lentAt      int64      // when the last lender began to wait
	movedAt     int64      // when a permit was last returned, or the first of reclaiming began to wait
	reclaiming  []*reclaimer
	nested      queue // batches for which loaders wait
	others      queue
	timer       *time.Timer
	wakeAt      int64 // when the timer runs tick, if the timer is not nil
}

// A holding says whether a batch has a permit.
type holding uint8

const (
	holdsNone  holding = iota // the batch has not begun, or its loader has returned
	holdsFirst                // see permits.firstPermit
	holdsOther
	hasLent
)

// A reclaimer is a goroutine of a loader that has got its keys, and waits for a permit.
type reclaimer struct {
	batch   *Batch
	granted chan struct{} // closed when the batch has a permit
}

// enter starts as much of a batch as may run now, in parts that the loader can take. The rest is queued, or shed if the
// queue has no room. A stand-in always has room.
func (p *permits) enter(b *Batch) {
	if !p.startOrQueue(b) {
		p.shed(b)
	}
}

// startOrQueue reports whether there was room.
func (p *permits) startOrQueue(b *Batch) bool {
	q, perPermit := &p.others, QueuePerPermit
	if b.isNested = slices.ContainsFunc(b.loads, Load.IsNested); b.isNested {
		q, perPermit = &p.nested, nestedPerPermit
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if !b.isNested && p.outermost/(1+QueuePerPermit) >= p.max {
		return false // most loaders have lent their permits, and without this limit any number of them could
	}
	for len(q.batches) == 0 && p.hasPermitLocked(b.isNested) {
		if p.fitsOneCall(b) {
			p.startLocked(b)
			return true
		}
		p.startLocked(b.split(p.keysPerCall(b)))
	}
	if len(q.batches)/perPermit >= p.max && !p.standsIn() {
		return false
	}
	b.queuedAt = clock.Now()
	q.push(b)
	p.setTimerLocked()
	return true
}

func (p *permits) fitsOneCall(b *Batch) bool { return len(b.loads) <= p.keysPerCall(b) }

// keysPerCall returns how many keys of a batch the loader can take at once.
func (p *permits) keysPerCall(b *Batch) int {
	if b.keyByKey {
		return 1
	}
	return p.maxKeys
}

// hasPermitLocked reports whether a new batch may start.
func (p *permits) hasPermitLocked(isNested bool) bool {
	return p.working < p.max &&
		(isNested || p.lenders == 0 || p.firstPermit < p.max-1 || clock.After(p.lentAt, reserveTime) <= clock.Now())
}

func (p *permits) startLocked(b *Batch) {
	if b.isNested {
		p.setHoldingLocked(b, holdsOther)
	} else {
		p.setHoldingLocked(b, holdsFirst)
		p.outermost++
	}
	go p.run(b)
}

// setHoldingLocked changes the holding of a batch, and the counts with it.
func (p *permits) setHoldingLocked(b *Batch, h holding) {
	p.countLocked(b.holding, -1)
	p.countLocked(h, 1)
	b.holding = h
}

func (p *permits) countLocked(h holding, n int) {
	switch h {
	case holdsFirst:
		p.working += n
		p.firstPermit += n
	case holdsOther:
		p.working += n
	case hasLent:
		p.lenders += n
	}
}

// leave notes that the loader of a batch has returned.
func (p *permits) leave(b *Batch) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !b.isNested {
		p.outermost--
	}
	p.returnPermitLocked(b, holdsNone)
}

// lend notes that the loader of a batch waits for other keys.
func (p *permits) lend(b *Batch) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if b.holding == holdsFirst || b.holding == holdsOther {
		p.lentAt = clock.Now()
		p.returnPermitLocked(b, hasLent)
	}
}

func (p *permits) returnPermitLocked(b *Batch, h holding) {
	if len(p.reclaiming) > 0 && b.holding != hasLent {
		p.movedAt = clock.Now()
	}
	p.setHoldingLocked(b, h)
	p.grantLocked()
}

// reclaim waits until a batch that has lent its permit has one again, or ctx has ended.
func (p *permits) reclaim(ctx context.Context, b *Batch) error {
	p.mu.Lock()
	if b.holding != hasLent {
		p.mu.Unlock()
		return nil
	}
	if len(p.reclaiming) == 0 {
		p.movedAt = clock.Now()
	}
	r := &reclaimer{b, make(chan struct{})}
	p.reclaiming = append(p.reclaiming, r)
	p.grantLocked()
	p.mu.Unlock()
	select {
	case <-r.granted:
		return nil
	case <-ctx.Done():
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.reclaiming = slices.DeleteFunc(p.reclaiming, func(other *reclaimer) bool { return other == r })
	return ctx.Err()
}

// grantLocked gives the free permits to the next batches.
func (p *permits) grantLocked() {
	for p.working < p.max && len(p.reclaiming) > 0 {
		p.grantFirstReclaimerLocked()
	}
	// Nested batches are not merged: the loader of one key could then wait for another key of the same call.
	for len(p.nested.batches) > 0 && p.hasPermitLocked(true) {
		p.startLocked(p.nextCallLocked(&p.nested))
	}
	for len(p.others.batches) > 0 && p.hasPermitLocked(false) {
		next := p.nextCallLocked(&p.others)
		for len(p.others.batches) > 0 && p.canMerge(next, p.others.batches[0]) {
			next.absorb(p.others.pop())
		}
		p.startLocked(next)
	}
	p.setTimerLocked()
}

func (p *permits) canMerge(b, other *Batch) bool {
	return len(b.loads)+len(other.loads) <= min(p.keysPerCall(b), p.keysPerCall(other))
}

// grantFirstReclaimerLocked gives a permit to the loader that has waited longest, for all its goroutines.
func (p *permits) grantFirstReclaimerLocked() {
	b := p.reclaiming[0].batch
	if b.holding == hasLent {
		p.setHoldingLocked(b, holdsOther)
	}
	p.reclaiming = slices.DeleteFunc(p.reclaiming, func(r *reclaimer) bool {
		if r.batch == b {
			close(r.granted)
		}
		return r.batch == b
	})
}

// nextCallLocked takes the keys for one call of the loader from the head of a queue. If that batch has more keys, these go to
// the tail, so that a long GetMany does not starve other callers.
func (p *permits) nextCallLocked(q *queue) *Batch {
	b := q.pop()
	if p.fitsOneCall(b) {
		return b
	}
	next := b.split(p.keysPerCall(b))
	if time.Duration(clock.Now()-b.queuedAt) < max(p.loadTimeout, p.queueTimeout()) {
		q.push(b)
	} else { // its caller has probably gone
		go p.shed(b)
	}
	return next
}

// setTimerLocked makes sure that tick runs when something is due: the head of a queue has waited for too long, the reserved
// permit becomes free, or the loaders have stalled. The batches behind a head came later, and tick sets the timer again.
func (p *permits) setTimerLocked() {
	due := int64(clock.Never)
	for _, q := range []*queue{&p.nested, &p.others} {
		if len(q.batches) > 0 {
			due = min(due, clock.After(q.batches[0].waitingSince, p.queueTimeout()))
		}
	}
	if len(p.others.batches) > 0 && p.working < p.max {
		due = min(due, clock.After(p.lentAt, reserveTime))
	}
	if len(p.reclaiming) > 0 && p.working == p.max {
		due = min(due, clock.After(p.movedAt, stallTime))
	}
	if due == clock.Never || p.timer != nil && p.wakeAt <= due {
		return
	}
	if p.timer != nil {
		p.timer.Stop()
	}
	p.wakeAt, p.timer = due, time.AfterFunc(time.Duration(due-clock.Now()), p.tick)
}

func (p *permits) tick() {
	var late []*Batch
	p.mu.Lock()
	at, timeout := clock.Now(), p.queueTimeout()
	p.timer = nil
	for _, q := range []*queue{&p.nested, &p.others} {
		for len(q.batches) > 0 && clock.After(q.batches[0].waitingSince, timeout) <= at {
			late = append(late, q.pop())
		}
	}
	if len(p.reclaiming) > 0 && p.working == p.max && clock.After(p.movedAt, stallTime) <= at {
		p.grantFirstReclaimerLocked()
	}
	p.grantLocked()
	p.mu.Unlock()
	for _, b := range late {
		p.shed(b)
	}
}

// queueTimeout returns how long a batch may wait in a queue now.
func (p *permits) queueTimeout() time.Duration {
	if p.standsIn() {
		return standInTimeout
	}
	return QueueTimeout
}

func (p *permits) busy() (running, queued int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.working, p.nested.keys + p.others.keys
}

// A queue holds batches that wait for a permit, in the order in which they began to.
type queue struct {
	batches []*Batch
	keys    int // of all batches
}

func (q *queue) push(b *Batch) {
	b.waitingSince = clock.Now()
	q.batches = append(q.batches, b)
	q.keys += len(b.loads)
}

func (q *queue) pop() *Batch {
	b := q.batches[0]
	q.batches[0] = nil
	q.batches = q.batches[1:]
	q.keys -= len(b.loads)
	return b
}
