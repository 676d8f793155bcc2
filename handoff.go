package peercache

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// Handoff: entries move from one process's memory to another's, so that they need not be loaded
// again. When the ring changes, the holder of an entry sends it to the key's new owners, the
// hottest entries first. A leaving node sends its entries, except copies and stale ones, to the
// nodes that take its place. The owner of a key also sends the key's replicas each entry that it has
// loaded, or that a Set gave it. If an entry is needed before it has arrived, the new owner asks for
// it (see peekFirst).
//
// Each entry travels with its version: the invalidations that had been applied to the key when the
// value was loaded or set. The receiver rejects it unless the version covers all invalidations
// that it has applied, so that no removed value comes back.

const (
	// moveQuiet is how long a ring has to be unchanged before entries follow it: other nodes learn
	// of a change tenths of a second earlier or later.
	moveQuiet = 500 * time.Millisecond

	// One request holds a batch of entries. A peer gets one after the other.
	batchKeys  = 512
	batchBytes = 1 << 20

	// sendBytes is how many bytes per second go to one peer at most, so that Gets do not suffer:
	// half of a gigabit link (arbitrary).
	sendBytes = 64 << 20

	// sendKeys is how many keys may be queued for one peer. Entries are looked up when it is their
	// turn, so that only the keys take memory.
	sendKeys = 1 << 18

	// pushTimeout bounds one batch, in addition to the time for its bytes. A peer that does not
	// accept it is tried once more after pushRetry: it may be about to learn of the new ring.
	pushTimeout = time.Second
	pushRetry   = 250 * time.Millisecond

	// rescueTime is how long after a change of the ring a refused connection still leads to a rescue. After
	// more time this process may have been cut off from others than the dead one (arbitrary).
	rescueTime = 2 * time.Second

	// handoffTimeout bounds the handoff of a leaving node. It is a part of wire.MaxLeaveTime.
	handoffTimeout = 5 * time.Second
)

// A rebalancer sends entries of a process's caches to other processes.
type rebalancer struct {
	node    cluster
	engines func() []*engine
	queued  atomic.Int64  // entries that wait to be sent
	sent    atomic.Int64  // entries that peers have accepted, ever
	idle    chan struct{} // room for one: an outbox is empty

	// handedTo is the table of those that got the entries of this node when it left.
	handedTo atomic.Pointer[consistenthash.Table]

	mu       sync.Mutex // guards the fields below
	outboxes map[string]*entryOutbox
	from     *consistenthash.Table // the oldest table from which entries have not moved yet
	timer    *time.Timer
	stopped  bool
}

// An entryOutbox sends entries to one peer.
type entryOutbox struct {
	rebalancer *rebalancer
	peer       string

	// Of the sending goroutine: the peer's clock in its last answer, 0 if unknown, and when that
	// came. And the peer's watermarks when it last refused entries.
	mark       uint64
	markAt     int64
	watermarks invalidation.VersionVector

	mu    sync.Mutex // guards the fields below
	queue []queuedEntry
	busy  bool
}

// A queuedEntry is an entry to be sent, if it still exists then.
type queuedEntry struct {
	engine   *engine
	key      string
	copied   bool // send a copy too: its owner is dead
	outdates bool // if there is none, tell the peer to drop its own
}

func newRebalancer(node cluster, engines func() []*engine) *rebalancer {
	return &rebalancer{node: node, engines: engines, idle: make(chan struct{}, 1), outboxes: make(map[string]*entryOutbox)}
}

// ringChanged moves entries to their new owners once the ring has not changed for moveQuiet. from is
// the table that was replaced.
func (r *rebalancer) ringChanged(from *consistenthash.Table) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.stopped {
		return
	}
	if r.from == nil {
		r.from = from
	}
	if r.timer == nil {
		r.timer = time.AfterFunc(moveQuiet, r.follow)
		return
	}
	r.timer.Reset(moveQuiet)
}

func (r *rebalancer) follow() {
	r.node.background(func() {
		r.mu.Lock()
		from := r.from
		r.from = nil
		r.mu.Unlock()
		if view := r.node.views().Load(); from != nil && !view.left {
			r.move(from, view.table, false)
		}
	})
}

// stop ends the moves that changes of the ring cause. A leaving node can still call move.
func (r *rebalancer) stop() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stopped = true
	if r.timer != nil {
		r.timer.Stop()
	}
}

// move queues the entries that other processes should get when the table to follows from, and
// returns how many. leaving says that this process leaves, and so is not in to.
func (r *rebalancer) move(from, to *consistenthash.Table, leaving bool) (queued int) {
	p := newPlan(from, to, r.node.views().Load().url, leaving)
	if p.noTargets() {
		return 0
	}
	engines := r.engines()
	// The smallest first, because a large one can fill the queues.
	slices.SortFunc(engines, func(a, b *engine) int { return cmp.Compare(a.store.items.Len(), b.store.items.Len()) })
	for _, e := range engines {
		holders := 1 + e.opts.Replicas
		wanted := func(key string, rec record) bool {
			return !rec.has(copiedRecord) && len(p.targets(e.hash(key), holders)) > 0
		}
		for _, found := range e.store.items.HottestOf(sendKeys, clock.Now(), wanted) {
			for _, peer := range p.targets(e.hash(found.Key), holders) {
				r.send(peer, queuedEntry{engine: e, key: found.Key})
				queued++
			}
		}
	}
	return queued
}

// rescue saves the entries of a peer that has refused a connection, as far as this process has copies. These
// are as good as the entries were, because invalidations reach them. They go to the next owner of each key,
// which the others ask now. Copies take an eighth of a process's memory at most, and the dead peer's are
// some of them: so the next owners get few bytes, however large the cluster is.
//
// Copies become entries, which live longer. So all this happens only if the peer is known to be dead. If it
// may be cut off, it may go on invalidating its keys. And this process must be in contact with the others.
func (r *rebalancer) rescue(dead string) {
	view, isDead := r.node.views().Load(), func(n consistenthash.Node) bool { return n.ID == dead }
	from := view.table
	owner := slices.IndexFunc(from.Nodes(), isDead)
	if owner < 0 && len(view.recent) > 0 && view.recent[0].until > clock.After(clock.Now(), graceWindow-rescueTime) {
		from = view.recent[0].table // gossip has just dropped it
		owner = slices.IndexFunc(from.Nodes(), isDead)
	}
	if owner < 0 || view.client || view.left || !r.inContact(dead) {
		return
	}
	for _, e := range r.engines() {
		if e.opts.Replicas > 0 {
			continue // they have its entries
		}
		wanted := func(key string, rec record) bool {
			return rec.has(copiedRecord) && from.Owner(consistenthash.Slot(e.hash(key))) == owner
		}
		for _, found := range e.store.items.HottestOf(sendKeys, clock.Now(), wanted) {
			next := slices.DeleteFunc(view.owners(e.hash(found.Key), 2), func(url string) bool { return url == dead })
			switch {
			case len(next) == 0:
			case view.isSelf(next[0]):
				e.store.adopt(found.Key)
			default:
				r.send(next[0], queuedEntry{engine: e, key: found.Key, copied: true})
			}
		}
	}
}

// inContact reports whether this process has applied the invalidations that another one knows, besides a dead
// one. It is true if there is no other.
func (r *rebalancer) inContact(dead string) bool {
	p := r.node.protocol()
	others := slices.DeleteFunc(slices.Clone(p.Members()), func(peer string) bool { return peer == dead || !r.node.healthy(peer) })
	synced := slices.ContainsFunc(others[:min(len(others), peekHolders)], func(peer string) bool { return p.CatchUp(peer) == nil })
	return (synced || len(p.Members()) <= 1) && p.Fence().Open(clock.Now())
}

// send queues an entry for a peer, unless the queue is full.
func (r *rebalancer) send(peer string, entry queuedEntry) {
	r.mu.Lock()
	o := r.outboxes[peer]
	if o == nil {
		o = &entryOutbox{rebalancer: r, peer: peer}
		r.outboxes[peer] = o
	}
	r.mu.Unlock()
	o.mu.Lock()
	if len(o.queue) >= sendKeys {
		o.mu.Unlock()
		return
	}
	o.queue = append(o.queue, entry)
	r.queued.Add(1)
	start := !o.busy
	o.busy = true
	o.mu.Unlock()
	if start && !r.node.background(o.run) {
		o.drop()
	}
}

// retain forgets the idle outboxes of peers that are not known.
func (r *rebalancer) retain(known func(peer string) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for peer, o := range r.outboxes {
		if !known(peer) && o.isIdle() {
			delete(r.outboxes, peer)
		}
	}
}

func (o *entryOutbox) isIdle() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return !o.busy
}

// drain waits until nothing is queued, or ctx ends.
func (r *rebalancer) drain(ctx context.Context) {
	for r.queued.Load() > 0 {
		select {
		case <-r.idle:
		case <-ctx.Done():
			return
		}
	}
}

func (r *rebalancer) notifyIdle() {
	select {
	case r.idle <- struct{}{}:
	default:
	}
}

// run sends what is queued, batch by batch.
func (o *entryOutbox) run() {
	for failed := false; ; {
		batch := o.next()
		if len(batch) == 0 {
			return
		}
		n, size, err := o.push(batch)
		if unableFor(err) > 0 {
			n, err = len(batch), nil // entries of caches that the peer has may follow
		}
		o.sent(n)
		pause := time.Duration(size) * time.Second / sendBytes
		switch {
		case err == nil:
			failed = false
		case failed || o.rebalancer.node.lifetime().Err() != nil:
			o.drop()
			return
		default:
			failed = true
			pause = pushRetry
		}
		timer := time.NewTimer(pause)
		select {
		case <-timer.C:
		case <-o.rebalancer.node.lifetime().Done():
		}
		timer.Stop()
	}
}

// next returns the next entries of one cache. If there are none, the sending goroutine has to end.
func (o *entryOutbox) next() []queuedEntry {
	o.mu.Lock()
	defer o.mu.Unlock()
	n := 0
	for n < min(len(o.queue), batchKeys) && o.queue[n].engine == o.queue[0].engine {
		n++
	}
	o.busy = n > 0
	if n == 0 {
		o.queue = nil
		o.rebalancer.notifyIdle()
	}
	return o.queue[:n:n]
}

// sent removes the first n entries from the queue.
func (o *entryOutbox) sent(n int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	clear(o.queue[:n])
	o.queue = o.queue[n:]
	o.rebalancer.queued.Add(-int64(n))
}

// drop empties the queue: the peer accepts nothing, or this process has left.
func (o *entryOutbox) drop() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.rebalancer.queued.Add(-int64(len(o.queue)))
	o.queue, o.busy = nil, false
	o.rebalancer.notifyIdle()
}

// push sends the first entries of a batch, as many as fit into a request. It returns how many these
// are, and their size.
func (o *entryOutbox) push(batch []queuedEntry) (n, size int, err error) {
	e := batch[0].engine
	// First the watermarks: later invalidations are in the versions of the entries.
	applied := e.node.protocol().WatermarksFor(o.watermarks).ToWire()
	if o.mark == 0 { // an empty push asks for the peer's clock
		if err := o.call(e, &wire.Push{Applied: applied}, pushTimeout, 0); err != nil {
			return 0, 0, err
		}
	}
	push := &wire.Push{Applied: applied}
	start := clock.Now()
	var settled []*wire.Entry // if the peer accepts them
	for n < len(batch) && size < batchBytes {
		entry, owed := e.entryFor(batch[n].key, batch[n].copied)
		if entry == nil && batch[n].outdates && !e.store.has(batch[n].key) {
			entry = &wire.Entry{Key: wire.Bytes(batch[n].key)}
		}
		if entry != nil {
			push.Entries = append(push.Entries, entry)
			size += len(entry.GetKey()) + len(entry.GetValue())
			if owed {
				settled = append(settled, entry)
			}
		}
		n++
	}
	if len(push.GetEntries()) == 0 {
		return n, 0, nil
	}
	if err = o.call(e, push, pushTimeout+transport.TransferTime(size), start); err != nil {
		return 0, 0, err
	}
	for _, entry := range settled {
		e.store.settle(wire.String(entry.GetKey()), wire.String(entry.GetValue()))
	}
	e.store.shard(batch[0].key).handedOff.Add(int64(len(push.GetEntries())))
	o.rebalancer.sent.Add(int64(len(push.GetEntries())))
	return n, size, nil
}

// call sends a push whose entries had their TTLs at a given time. The peer finds out by its own
// clock how long the push was on its way, which can be long if one of the two was paused.
func (o *entryOutbox) call(e *engine, push *wire.Push, timeout time.Duration, at int64) error {
	push.Mark, push.MarkAgeMs = o.mark, uint64(max(at-o.markAt, 0)/int64(time.Millisecond))
	resp, err := e.callPeer(o.peer, &wire.Request{Op: &wire.Request_Push{Push: push}}, timeout)
	o.mark, o.markAt = resp.GetMark(), clock.Now() // 0 after an error: another process may answer next
	if refused := resp.GetSync(); refused != nil {
		o.watermarks, _ = invalidation.ParseHorizon(refused.GetApplied())
	}
	return err
}

// entryFor returns the entry of a key as it travels, nil if there is none, or only a stale one, or a copy
// unless copied is set. owed says that a stand-in has to send it.
func (e *engine) entryFor(key string, copied bool) (entry *wire.Entry, owed bool) {
	version := e.store.version(key) // first: a later invalidation would have removed the item
	if !e.node.protocol().AppliedAll(version) {
		return nil, false // a hint: the item may be made of another key that the same invalidation removes
	}
	it, stale, ok := e.store.look(key)
	if it.copied {
		ok = copied && e.store.fence.Open(clock.Now())
		it.expires += it.spare
	}
	ttl := time.Duration(it.expires - clock.Now()).Truncate(time.Millisecond)
	if !ok || stale || ttl <= 0 {
		return nil, false
	}
	return &wire.Entry{
		Key: wire.Bytes(key), Value: wire.Bytes(it.bytes), TtlMs: uint64(ttl / time.Millisecond),
		NotFound: it.notFound, Version: version.ToWire(),
	}, it.owed > 0
}

// itemFrom returns an item of a value from another process's memory, for the rest of its TTL. It
// reports false if the value has expired.
func (e *engine) itemFrom(value []byte, ttlMs uint64, notFound bool) (it item, ok bool) {
	ttl := min(wire.Duration(ttlMs), e.opts.MaxTTL)
	it = item{bytes: wire.String(value), size: uint32(len(value)), expires: clock.After(clock.Now(), ttl), notFound: notFound}
	if e.decode != nil && !notFound {
		it.decoded = new(decoded)
	}
	return it, ttl > 0
}

// For a minute after a change of the ring, the owner of a key asks its previous owners for the
// entry in their memory before it loads. Hedged requests (replicas.go) ask replicas the same way.

const (
	// peekTimeout bounds how long a load waits for previous owners, in addition to the way there and
	// back. They answer within a millisecond, or are busy.
	peekTimeout = 50 * time.Millisecond

	// peekHolders is how many of them are asked for a key, both at once.
	peekHolders = 2

	// peekBytes bounds an answer. Entries beyond it are loaded.
	peekBytes = 8 << 20
)

// peekFirst asks previous owners for the values of loads. It returns the loads of keys that have no
// previous owner to ask. The others are loaded later if no previous owner has an entry.
func (e *engine) peekFirst(ctx context.Context, loads []*flight) []*flight {
	r := e.ring()
	if r == nil || r.client || len(r.recent) == 0 || e.node.protocol().Bootstrapping() {
		return loads
	}
	at := clock.Now()
	byHolder := make(map[string][]*flight)
	var asked []*flight
	rest := slices.DeleteFunc(slices.Clone(loads), func(f *flight) bool {
		if f.early {
			return false // others have the value that it is to replace
		}
		holders := e.previousHolders(r, f.key, at)
		for _, peer := range holders {
			byHolder[peer] = append(byHolder[peer], f)
		}
		if len(holders) > 0 {
			asked = append(asked, f)
		}
		return len(holders) > 0
	})
	if len(asked) > 0 {
		ctx = context.WithoutCancel(ctx)
		go func() { // which peekTimeout bounds
			e.peekAll(byHolder)
			if left := slices.DeleteFunc(asked, (*flight).isDone); len(left) > 0 {
				e.admit(&call{ctx: ctx, flights: left})
			}
		}()
	}
	return rest
}

// previousHolders returns the recent owners of a key that can be reached, the latest first.
func (e *engine) previousHolders(r *ring, key string, at int64) (holders []string) {
	slot := consistenthash.Slot(e.hash(key))
	members := e.node.protocol().Members()
	add := func(url string) {
		if len(holders) < peekHolders && !slices.Contains(holders, url) && slices.Contains(members, url) && e.node.healthy(url) {
			holders = append(holders, url)
		}
	}
	var room [peekHolders]int
	changed := false
	for _, old := range r.recent {
		if old.until <= at {
			continue
		}
		changed = true
		for _, i := range old.table.AppendOwners(room[:0], slot, peekHolders) {
			url := old.table.Nodes()[i].ID
			if url == r.url {
				break // the rest owned the key before this process did, if ever: see older tables
			}
			add(url)
		}
	}
	// The next owner may have been the first in a ring that this process never had, because two changes came
	// together (TestNothingIsStaleDuringDeploy).
	if changed {
		for _, url := range r.owners(e.hash(key), peekHolders) {
			if url != r.url {
				add(url)
			}
		}
	}
	return holders
}

// peekAll asks peers for entries, all at the same time, and ends the flights for which one has an
// entry.
func (e *engine) peekAll(byHolder map[string][]*flight) {
	type found struct {
		flights []*flight
		values  []*wire.Answer
	}
	answers := make(chan found)
	waiting := 0
	now := clock.Now()
	for peer, flights := range byHolder {
		until := clock.After(now, peekTimeout+e.node.roundTrip(peer))
		for chunk := range slices.Chunk(flights, wire.MaxKeys) {
			if e.node.background(func() { answers <- found{chunk, e.peek(peer, chunk, until)} }) {
				waiting++
			}
		}
	}
	for range waiting {
		a := <-answers
		e.take(a.flights, a.values)
	}
}

// peek asks a peer for its entries. It asks for large values in a request of their own, so that
// they do not delay the others.
func (e *engine) peek(peer string, flights []*flight, until int64) []*wire.Answer {
	start := clock.Now()
	ask := func(indexes []int, large bool) []*wire.Answer {
		peek := &wire.Peek{Keys: make([][]byte, len(indexes)), Large: large}
		for i, index := range indexes {
			peek.Keys[i] = wire.Bytes(flights[index].key)
		}
		resp, _ := e.callPeer(peer, &wire.Request{Op: &wire.Request_Peek{Peek: peek}}, time.Duration(until-clock.Now()))
		// The peer may have read the TTLs at any time since start.
		late := uint64((clock.Now() - start) / int64(time.Millisecond))
		answers := slices.DeleteFunc(resp.GetAnswers(), func(a *wire.Answer) bool { return int64(a.GetIndex()) >= int64(len(indexes)) })
		for _, a := range answers {
			a.Index = uint32(indexes[a.GetIndex()])
			a.TtlMs -= min(a.GetTtlMs(), late)
		}
		return answers
	}
	indexes := make([]int, len(flights))
	for i := range indexes {
		indexes[i] = i
	}
	var large []int
	answers := ask(indexes, false)
	for _, a := range answers {
		if a.GetStatus() == wire.Status_LARGE {
			large = append(large, int(a.GetIndex()))
		}
	}
	if len(large) > 0 {
		answers = append(answers, ask(large, true)...)
	}
	return answers
}

// take ends flights with a peer's entries.
func (e *engine) take(flights []*flight, answers []*wire.Answer) {
	for _, a := range answers {
		if len(a.GetValue()) > wire.MaxValue || len(a.GetVersion().GetBoots()) > invalidation.MaxVersions {
			continue
		}
		f := flights[a.GetIndex()]
		it, ok := e.itemFrom(a.GetValue(), a.GetTtlMs(), a.GetStatus() == wire.Status_NOT_FOUND)
		if !ok || a.GetStatus() != wire.Status_OK && !it.notFound {
			continue
		}
		copyUntil := clock.After(clock.Now(), max(e.opts.CopyTTL, 0))
		counter := &f.shard.handoffHits
		if !f.kind.isLoad() {
			counter = &f.shard.hedgeWins
			it.asCopy(copyUntil)
			it.noStore = e.opts.CopyTTL < 0
		}
		out := outcome{item: it, copyUntil: copyUntil, err: notFoundError(&it), counter: counter}
		version := invalidation.ParseVersionVector(a.GetVersion())
		if e.node.protocol().AppliedAll(version) && e.store.endPeeked(f, version, out) && f.kind.isLoad() {
			e.replicate(f.key, false)
		}
	}
}
