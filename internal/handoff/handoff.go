// Package handoff moves entries from one process's memory to another's, so that they need not be loaded again.
//
// Each process has a [Mover]. Four events make it send entries:
//
//   - The ring has changed. The holder of an entry sends it to the key's new owners, the hottest entries
//     first. plan.go decides which.
//   - The process leaves. It sends its entries, except copies and stale ones, to the nodes that take its place.
//   - A cache has loaded or set an entry that replicas should have, and calls [Mover.Send].
//   - A peer is dead. Copies of its entries go to their next owners (rescue.go).
//
// Only keys are queued, in an outbox for each peer (outbox.go). When it is their turn, the [Cache] exports the
// entries, and the outbox sends them in a Push. Each entry travels with its version: the invalidations that had
// been applied to the key when the value was loaded or set. The receiver rejects it unless the version covers all
// invalidations that it has applied, so that no removed value comes back.
package handoff

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/ring"
	"github.com/peercache/peercache/internal/wire"
)

// quiet is how long a ring has to be unchanged before entries follow it: other nodes learn
// of a change tenths of a second earlier or later.
const quiet = 500 * time.Millisecond

// A Cluster is the process around a Mover.
type Cluster interface {
	// Rings returns where the current view of the cluster is. A hit reads it without a call.
	Rings() *atomic.Pointer[ring.Ring]

	// Protocol returns the protocol that makes other processes apply invalidations.
	Protocol() *invalidation.Protocol

	// Healthy reports whether no query to a peer has failed since it last answered.
	Healthy(peer string) bool

	// Lifetime returns a context that ends when the process has left the cluster. Its cause
	// says so.
	Lifetime() context.Context

	// Go runs f on a goroutine that Leave waits for. It returns false, and does not
	// run f, if the process has left.
	Go(f func()) bool
}

// A Cache has the entries of one name and one type of values. Two of them can be compared.
type Cache interface {
	// Hash returns the hash by which a ring finds the owners of a key.
	Hash(key string) uint64

	// Replicas returns how many nodes beside the owner hold each entry.
	Replicas() int

	// Len returns the number of entries.
	Len() int

	// Hottest returns the keys of at most n entries that are wanted, the most used first. copies says whether it
	// looks at copies, or at all others.
	Hottest(n int, copies bool, wanted func(key string) bool) []string

	// Export returns an entry as it travels, or nil if there is nothing to send.
	Export(key string, why Reason) *wire.Entry

	// Delivered notes that a peer has accepted entries.
	Delivered(entries []*wire.Entry)

	// Adopt makes the copy of a key an entry of this process.
	Adopt(key string)

	// Request sends a peer a request about this cache.
	Request(peer string, req *wire.Request, timeout time.Duration) (*wire.Response, error)
}

// A Reason says why an entry is sent, and so what is sent if there is no fresh one.
type Reason uint8

// The reasons.
const (
	Held     Reason = iota // the peer should hold it
	Replaced               // the same, and the peer may have a stale one: if there is no entry, it is told so
	Rescued                // its owner is dead: a copy is sent too
)

// A Mover sends entries of a process's caches to other processes. Its methods are safe for concurrent use.
type Mover struct {
	cluster Cluster
	caches  func() []Cache
	queued  atomic.Int64  // entries that wait to be sent
	sent    atomic.Int64  // entries that peers have accepted, ever
	idle    chan struct{} // room for one: an outbox is empty

	mu       sync.Mutex // guards the fields below
	outboxes map[string]*outbox
	from     *consistenthash.Table // the oldest table from which entries have not moved yet
	timer    *time.Timer
	stopped  bool
}

// New returns a Mover. caches returns all that the process has.
func New(cluster Cluster, caches func() []Cache) *Mover {
	return &Mover{cluster: cluster, caches: caches, idle: make(chan struct{}, 1), outboxes: make(map[string]*outbox)}
}

// RingChanged moves entries to their new owners once the ring has not changed for a while. from is
// the table that was replaced.
func (m *Mover) RingChanged(from *consistenthash.Table) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stopped {
		return
	}
	if m.from == nil {
		m.from = from
	}
	if m.timer == nil {
		m.timer = time.AfterFunc(quiet, func() { m.cluster.Go(m.follow) })
		return
	}
	m.timer.Reset(quiet)
}

func (m *Mover) follow() {
	m.mu.Lock()
	from := m.from
	m.from = nil
	m.mu.Unlock()
	if r := m.cluster.Rings().Load(); from != nil && !r.Left {
		m.move(newPlan(from, r.Table, r.URL, false))
	}
}

// Stop ends the moves that changes of the ring cause. A leaving node can still call Leave.
func (m *Mover) Stop() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.stopped = true
	if m.timer != nil {
		m.timer.Stop()
	}
}

// Leave queues the entries that others should get when the table to, which is without this process, follows
// from. It returns how many.
func (m *Mover) Leave(from, to *consistenthash.Table) (queued int) {
	return m.move(newPlan(from, to, m.cluster.Rings().Load().URL, true))
}

func (m *Mover) move(p *plan) (queued int) {
	if p.noTargets() {
		return 0
	}
	caches := m.caches()
	// The smallest first, because a large one can fill the queues.
	slices.SortFunc(caches, func(a, b Cache) int { return cmp.Compare(a.Len(), b.Len()) })
	for _, c := range caches {
		targets := func(key string) []string { return p.targets(c.Hash(key), 1+c.Replicas()) }
		for _, key := range c.Hottest(sendKeys, false, func(key string) bool { return len(targets(key)) > 0 }) {
			for _, peer := range targets(key) {
				m.Send(peer, c, key, Held)
				queued++
			}
		}
	}
	return queued
}

// Send queues an entry for a peer, unless the queue is full.
func (m *Mover) Send(peer string, c Cache, key string, why Reason) {
	m.mu.Lock()
	o := m.outboxes[peer]
	if o == nil {
		o = &outbox{mover: m, peer: peer}
		m.outboxes[peer] = o
	}
	m.mu.Unlock()
	o.add(queued{c, key, why})
}

// Sent returns how many entries peers have accepted so far.
func (m *Mover) Sent() int64 { return m.sent.Load() }

// Drain waits until nothing is queued, or ctx ends.
func (m *Mover) Drain(ctx context.Context) {
	for m.queued.Load() > 0 {
		select {
		case <-m.idle:
		case <-ctx.Done():
			return
		}
	}
}

// Retain forgets the idle outboxes of peers that are not known.
func (m *Mover) Retain(known func(peer string) bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for peer, o := range m.outboxes {
		if !known(peer) && o.isIdle() {
			delete(m.outboxes, peer)
		}
	}
}

func (m *Mover) notifyIdle() {
	select {
	case m.idle <- struct{}{}:
	default:
	}
}
