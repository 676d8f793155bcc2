// Package handoff moves entries from one process's memory to another's, so that they need not be loaded again.
//
// The holders of a key are its owner and its replicas. There is one rule: a process sends each entry to those of its
// holders, by the present ring, that are not known to have it, until they have answered. If the process is no holder
// itself, it then keeps only a copy. So joins, leaves, restarts and deaths need no plan of their own.
//
// Each process has a [Mover], with an outbox for each peer. An outbox knows in which slots its peer may lack entries.
//
//	view.go    a new ring adds the slots that have new holders; a restart of the peer adds all
//	sweep.go   a cursor walks the caches, and queues the keys of these slots
//	outbox.go  sends the queue, and adds the slots of entries that got no answer
//	courier.go exports the entries, and makes the request
//	leave.go   a leaving process sweeps by the ring without itself, the hottest entries first
//	rescue.go  copies move only when their owner is dead
//
// A value that was just loaded or set needs no sweep: [Mover.Place] queues its key at once.
//
// A process that receives an entry relies on the sender for the other holders, unless the sender's ring has different
// ones: see [Mover.Spread].
//
// Each entry travels with its version: the invalidations that had been applied to the key when the value was loaded or
// set. The receiver rejects it unless the version covers all invalidations that it has applied, so that no removed
// value comes back.
package handoff

import (
	"context"
	"iter"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/ring"
	"github.com/peercache/peercache/internal/wire"
)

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

	Logger() *slog.Logger
}

// A Cache has the entries of one name and one type of values. Two of them can be compared.
type Cache interface {
	// Hash returns the hash by which a ring finds the owners of a key.
	Hash(key string) uint64

	// Replicas returns how many nodes beside the owner hold each entry.
	Replicas() int

	// Len returns the number of entries that are no copies.
	Len() int

	// Entries iterates over the keys of those with at least some heat, and their heat. It skips the entries that
	// Retire was called for.
	Entries(minHeat int) iter.Seq2[string, int]

	// Copies iterates over the keys of the copies.
	Copies() iter.Seq[string]

	// Export returns an entry as it travels, or nil if there is nothing to send.
	Export(key string, why Reason) *wire.Entry

	// Push sends a peer entries of this cache.
	Push(ctx context.Context, peer string, push *wire.Push, timeout time.Duration) (*wire.Response, error)

	// Delivered counts entries that a peer has accepted.
	Delivered(n int)

	// Demote makes an exported entry a copy, unless it was replaced. It does so only if still returns true, in one
	// step for pushes that bring the key.
	Demote(entry *wire.Entry, still func() bool)

	// Retire notes that a leaving process need not send an exported entry again, unless it was replaced. The entry
	// is still served.
	Retire(entry *wire.Entry)

	// Adopt makes the copy of a key an entry of this process.
	Adopt(key string)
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
	view    atomic.Pointer[view] // replaced with mu held
	large   chan struct{}        // has a value for each large push that is under way

	sent                        atomic.Int64 // entries that peers have accepted
	leftBehind, peersLeftBehind atomic.Int64 // see Stats
	fullLog, peersLog           clock.Limiter

	mu        sync.Mutex         // guards the fields below, and those of the outboxes
	changed   sync.Cond          // a queue is shorter, a peer is back, or the view is new
	outboxes  map[string]*outbox // of peers in the view
	endSweeps func()             // ends the goroutine that sweeps; nil if there is none
	leave     *leave             // nil until BeginLeave
	stopped   bool
}

// New returns a Mover. caches returns all that the process has.
func New(cluster Cluster, caches func() []Cache) *Mover {
	m := &Mover{cluster: cluster, caches: caches, large: make(chan struct{}, maxLargePushes), outboxes: make(map[string]*outbox)}
	m.changed.L = &m.mu
	m.view.Store(noView())
	return m
}

// RingChanged makes entries follow the current ring.
func (m *Mover) RingChanged() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.followLocked()
}

// followLocked replaces the view, and notes the slots in which holders may now lack entries.
func (m *Mover) followLocked() {
	from, to := m.view.Load(), noView()
	switch r := m.cluster.Rings().Load(); {
	case m.stopped || r.Client || r.Left:
	case m.leave != nil:
		to = newView(r.Others(m.leave.gone...), -1)
	default:
		to = newView(r.Table, r.Self)
	}
	to.leaving = m.leave != nil
	m.view.Store(to) // first: Place finds it for entries that the caches do not have yet
	for peer, o := range m.outboxes {
		if to.index(peer) < 0 {
			o.closeLocked()
		}
	}
	for i, slots := range to.lacking(from, m.replicaCounts()) {
		m.outboxLocked(to.url(i)).lacks.addAll(slots)
	}
	m.wakeLocked()
}

// replicaCounts returns the different numbers of replicas that the caches with entries have.
func (m *Mover) replicaCounts() (counts []int) {
	for _, c := range m.caches() {
		if !slices.Contains(counts, c.Replicas()) && c.Len() > 0 {
			counts = append(counts, c.Replicas())
		}
	}
	return counts
}

// Met notes which process has a URL. If another one had it before, the new one has none of its entries. A boot ID of
// 0 is unknown.
func (m *Mover) Met(peer string, boot uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	v := m.view.Load()
	if i := v.index(peer); boot == 0 || i < 0 || i == v.self {
		return
	}
	o := m.outboxLocked(peer)
	if o.boot != 0 && o.boot != boot {
		o.closeLocked()
		o = m.outboxLocked(peer)
		o.lacks.fill()
		m.wakeLocked()
	}
	o.boot = boot
}

// Holds reports whether this process is a holder of a key.
func (m *Mover) Holds(c Cache, key string) bool {
	return m.view.Load().holds(slotOf(c, key), c.Replicas())
}

// Place sends the entry of a key, which was just stored, to its other holders. It does not wait.
func (m *Mover) Place(c Cache, key string, why Reason) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.dispatchLocked(parcel{cache: c, key: key, slot: slotOf(c, key), why: why}, func(*outbox) bool { return true })
}

// PassOn has a sweep send the entry of a key to its holders, of which this process is none. A peer has just pushed it,
// probably with many others.
func (m *Mover) PassOn(c Cache, key string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	slot := slotOf(c, key)
	var room [ring.MaxPreferred]*outbox
	for _, o := range m.appendHoldersLocked(room[:0], slot, c.Replicas()) {
		o.lacks.add(slot)
	}
	m.wakeLocked()
}

// Spread sends an entry to its other holders, unless the peer that has just pushed it sees to the same ones. The entry
// must be new to this process, or two processes that disagree would send it back and forth. Without Spread:
//
//  1. A does not know D yet. It sends an entry to B and C, and gives it up.
//  2. B and C know D, but not each other. So both accept the entry, and take D for its other holder.
//  3. The rings agree on D and B. D is no new holder to B or C, and gets nothing (TestHolderUnknownToSenderGetsEntries).
func (m *Mover) Spread(c Cache, entry *wire.Entry) {
	p := parcel{cache: c, key: wire.String(entry.GetKey()), heat: entry.GetHeat()}
	p.slot = slotOf(c, p.key)
	if entry.GetHolders() == m.view.Load().digestOfHolders(p.slot, c.Replicas()) {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.dispatchLocked(p, func(*outbox) bool { return true })
}

// Send queues an entry for one peer, and leaves it as it is here. It does not wait.
func (m *Mover) Send(peer string, c Cache, key string, why Reason) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.view.Load().index(peer) >= 0 {
		m.outboxLocked(peer).addLocked(&parcel{cache: c, key: key, slot: slotOf(c, key), why: why})
	}
}

// dispatchLocked queues a parcel for those of its other holders that want it. It returns one of them whose queue is
// crowded now, or nil.
func (m *Mover) dispatchLocked(p parcel, wants func(*outbox) bool) (crowded *outbox) {
	var room [ring.MaxPreferred]*outbox
	to := slices.DeleteFunc(m.appendHoldersLocked(room[:0], p.slot, p.cache.Replicas()), func(o *outbox) bool { return !wants(o) })
	if len(to) == 0 {
		return nil
	}
	shared, v := new(p), m.view.Load()
	shared.unanswered, shared.holders = len(to), v.digestOfHolders(p.slot, p.cache.Replicas())
	if !v.holds(p.slot, p.cache.Replicas()) {
		shared.givenUpIn = v
	}
	for _, o := range to {
		if o.addLocked(shared); o.isCrowdedLocked() {
			crowded = o
		}
	}
	return crowded
}

// appendHoldersLocked appends the outboxes of a slot's holders, apart from this process.
func (m *Mover) appendHoldersLocked(dst []*outbox, slot, replicas int) []*outbox {
	v := m.view.Load()
	var room [ring.MaxPreferred]int
	for _, i := range v.appendHolders(room[:0], slot, replicas) {
		if i != v.self {
			dst = append(dst, m.outboxLocked(v.url(i)))
		}
	}
	return dst
}

func (m *Mover) outboxLocked(peer string) *outbox {
	o := m.outboxes[peer]
	if o == nil {
		o = newOutbox(m, peer)
		m.outboxes[peer] = o
	}
	return o
}

// anyLocked reports whether f is true for one of the outboxes.
func (m *Mover) anyLocked(f func(*outbox) bool) bool {
	for _, o := range m.outboxes {
		if f(o) {
			return true
		}
	}
	return false
}

// awaitLocked waits until done returns true or ctx ends, and unlocks the mutex meanwhile.
func (m *Mover) awaitLocked(ctx context.Context, done func() bool) {
	defer context.AfterFunc(ctx, func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.changed.Broadcast()
	})()
	for !done() && ctx.Err() == nil {
		m.changed.Wait()
	}
}

// Stop ends all sending, for good.
func (m *Mover) Stop() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.stopped = true
	m.followLocked()
}

// Stats are the share of a Mover in peercache.NodeStats, which documents the fields.
type Stats struct{ LeftBehind, PeersLeftBehind int64 }

// Stats returns the current statistics.
func (m *Mover) Stats() Stats {
	return Stats{LeftBehind: m.leftBehind.Load(), PeersLeftBehind: m.peersLeftBehind.Load()}
}

func slotOf(c Cache, key string) int { return consistenthash.Slot(c.Hash(key)) }
