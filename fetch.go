package peercache

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// A fetch asks the owners of a key in turn, and loads the value here if none can answer.
//
// Usually it needs no goroutine: the caller sends the first owner a peerFetch, and the
// goroutine that reads the answer completes the flights. Only if the first owner fails does a
// goroutine continue.

// fetchMargin is how much longer than a load a fetch may take: the owner counts LoadTimeout
// from when its loader starts.
const fetchMargin = 2 * time.Second

// nextRequest is how long a long GetMany waits for an owner's answer before it sends that owner
// the next request (arbitrary: by default, requests overlap if a load takes more than 25 ms).
const nextRequest = 100 * time.Millisecond

// Of timedShare fetches, the duration of one is counted. To read the clock twice takes 0.1 µs, and a whole
// fetch takes a busy asker 3 µs.
const timedShare = 16

// A peerFetch asks one peer for the values of keys, and completes their flights.
type peerFetch struct {
	transport.Query
	engine  *engine
	peer    string
	flights []*flight     // by the index of the key; nil where the answer has ended the flight
	done    chan struct{} // closed at the end, for a goroutine that fails over; otherwise nil
	endSpan func(error)   // nil if nothing is traced

	// Of a request for a single key. The slices are here so that it is one allocation. The answer waits
	// for End: when the flight ends, its caller may use all this again.
	one struct {
		flight   [1]*flight
		key      [1]string
		answer   transport.Answer
		answered bool
	}
	err error // with which it ended
}

// newPeerFetch returns a request for the keys of flights.
func (e *engine) newPeerFetch(ctx context.Context, peer string, flights []*flight) *peerFetch {
	p := &peerFetch{flights: slices.Clone(flights)}
	p.Keys = make([]string, len(flights))
	return e.prepare(ctx, p, peer)
}

// newSingleFetch returns a request for a single key.
func (e *engine) newSingleFetch(ctx context.Context, peer string, f *flight) *peerFetch {
	if f.request == nil {
		f.request = new(peerFetch)
	}
	p := f.request
	p.one.flight[0] = f
	p.Keys, p.flights = p.one.key[:], p.one.flight[:]
	return e.prepare(ctx, p, peer)
}

func (e *engine) prepare(ctx context.Context, p *peerFetch, peer string) *peerFetch {
	p.engine, p.peer = e, peer
	p.Cache, p.Fingerprint, p.Context, p.Asker = e.name, e.fingerprint, ctx, p
	p.Timeout = time.Duration(clock.After(int64(e.opts.LoadTimeout), fetchMargin))
	for i, f := range p.flights {
		p.Keys[i] = f.key
		if len(f.within) > 0 {
			p.Extra().Within = f.within // the same for all but stale ones, which have none
		}
		if len(f.minVersion) > 0 { // for a minute after an invalidation
			x := p.Extra()
			x.MinVersions = append(x.MinVersions, &wire.MinVersion{Index: uint32(i), Version: f.minVersion.ToWire()})
		}
		if n := f.shard.peerGets.Add(1); i == 0 && n%timedShare == 1 {
			p.Asker = &timedFetch{p, clock.Now()}
		}
	}
	if e.tracer != nil {
		p.trace(e.tracer)
	}
	return p
}

// Answer implements [transport.Asker].
func (p *peerFetch) Answer(i int, a *transport.Answer) {
	if len(p.flights) == 1 {
		p.one.answer, p.one.answered = *a, true
		return
	}
	p.take(i, a)
}

// take ends the i-th flight with an answer, and reports whether the answer can do that. Then it does not
// use p any more.
func (p *peerFetch) take(i int, a *transport.Answer) bool {
	e, f := p.engine, p.flights[i]
	if a.Hot {
		e.hot.learn(f.key)
	}
	unable := a.Status == wire.Status_OTHER_TYPE
	if unable {
		e.unable.add(p.peer, unableTime)
		if a.Value != "" {
			a.Status = wire.Status_OK
		}
	}
	out := outcome{peer: p.peer}
	if !e.readAnswer(&out, f.key, a) {
		return false
	}
	p.flights[i] = nil
	ctx, peer, key := p.Context, p.peer, f.key
	f.shard.mu.Lock()
	e.store.endLocked(f, &out)
	if unable { // it was a stale value, which the peer cannot replace
		e.reload(ctx, peer, key)
	}
	return true
}

// End implements [transport.Asker].
func (p *peerFetch) End(err error) {
	if p.endSpan != nil {
		go p.endSpan(err) // the user's code
	}
	if err != nil {
		if d := unableFor(err); d > 0 {
			p.engine.unable.add(p.peer, d)
		} else {
			p.err = err
		}
	}
	done := p.done
	if p.one.answered && p.take(0, &p.one.answer) && done == nil {
		return
	}
	if done != nil {
		close(done)
		return
	}
	if left := p.unserved(); len(left) > 0 {
		tried := p.peer
		if p.CachedOnly || errors.Is(err, errLeft) {
			tried = "" // a replica was asked instead of the owner, or this process has left meanwhile
		}
		p.engine.startFetch(p.Context, tried, tried != "" && p.wasUnable(), left)
	}
}

// A timedFetch is a peerFetch that counts its duration.
type timedFetch struct {
	*peerFetch
	began int64
}

// End implements [transport.Asker].
func (t *timedFetch) End(err error) {
	t.engine.fetchTimer.add(time.Duration(clock.Now() - t.began))
	t.peerFetch.End(err)
}

// wasUnable reports whether keys are left because the peer has another type of values.
func (p *peerFetch) wasUnable() bool {
	return p.err == nil && p.engine.unable.has(p.peer)
}

// reload starts a load of a key that the owner cannot load, and does not wait for it.
func (e *engine) reload(ctx context.Context, owner, key string) {
	r := e.ring()
	if r.client {
		return // it would not keep the value
	}
	if f, isNew, _ := e.store.join(fetchFlight, key, r.version, false, anyJoiner); isNew {
		e.store.share(f)
		go func() { e.fetch(e.traceOnly(ctx), owner, true, []*flight{f}) }() // the tracer is the user's code
	}
}

// unserved returns the flights for which the next owner has to be asked. It ends those that
// the peer has worked on for too long: another node's loader would be no faster.
func (p *peerFetch) unserved() (left []*flight) {
	for _, f := range p.flights {
		if f == nil {
			continue
		}
		f.shard.peerErrors.Add(1)
		if errors.Is(p.err, transport.ErrOverdue) {
			p.engine.store.end(f, outcome{peer: p.peer, err: &PeerError{Peer: p.peer, Key: f.key, Err: context.DeadlineExceeded}})
			continue
		}
		left = append(left, f)
	}
	return left
}

// readAnswer puts the answer of out.peer into out, and reports whether a flight can end with that.
// The caller reads the answers to all other requests too, so that no code of the user may run
// here: the first reader of a value decodes it.
func (e *engine) readAnswer(out *outcome, key string, a *transport.Answer) (final bool) {
	out.item.expires = clock.After(a.Came, min(a.TTL, e.opts.MaxTTL))
	out.item.noStore = a.TTL <= 0 || e.opts.CopyTTL < 0
	out.item.asCopy(clock.After(a.Came, max(e.opts.CopyTTL, 0)))
	if a.Status == wire.Status_OK {
		out.item.bytes, out.item.size = a.Value, uint32(len(a.Value))
		if e.decode != nil {
			out.item.decoded = new(decoded)
		}
		return true
	}
	final, err := errorOf(a.Status, a.Text)
	if !final {
		return false
	}
	out.err = err
	out.item.notFound = errors.Is(err, ErrNotFound)
	if !out.item.notFound {
		out.err = &PeerError{Peer: out.peer, Key: key, Err: err}
	}
	return true
}

// A failover is a fetch on its way along the owners of its key.
type failover struct {
	flight  *flight
	owners  []string // still to be tried, in order
	asked   int      // owners so far
	standIn bool     // owners are the processes that may stand in for the owners
}

// startFetch starts a goroutine that completes flights.
func (e *engine) startFetch(ctx context.Context, tried string, unable bool, flights []*flight) {
	for _, f := range flights {
		e.store.share(f)
	}
	go e.fetch(ctx, tried, unable, flights)
}

// fetch completes flights by asking the owners of their keys in order: at most maxAttempts for
// each key, and none whose circuit breaker is open. All processes go by the same list, so that
// when an owner is dead all turn to the same next one, and the key is still loaded once. Keys
// that no owner could serve are loaded here and kept only as copies. tried is the first owner
// if it has failed already, otherwise "". unable says that it has not failed, but cannot load.
func (e *engine) fetch(ctx context.Context, tried string, unable bool, flights []*flight) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	r := e.ring()
	all := make([]*failover, 0, len(flights))
	for _, f := range flights {
		if !e.store.begin(f, cancel) {
			continue // a replica has answered, or the cache was closed
		}
		o := &failover{flight: f, owners: r.owners(e.hash(f.key), e.store.preferred)}
		switch {
		case unable:
			e.passOn(r, o)
		case tried != "":
			o.asked = 1
			o.owners = slices.DeleteFunc(o.owners, func(owner string) bool { return owner == tried })
		}
		all = append(all, o)
	}
	if tried != "" && !unable {
		e.node.countFailover(true, len(flights))
	}
	e.failOver(ctx, r, all)
}

// passOn makes a fetch go on from a process that cannot load the key. The stand-in is the first in the
// order of all owners that can: all processes find the same one.
func (e *engine) passOn(r *ring, o *failover) {
	if o.standIn {
		o.asked-- // it was no attempt
		return
	}
	o.standIn, o.asked = true, 0
	o.owners = r.owners(e.hash(o.flight.key), r.table.Len())
}

// failOver asks the next owner of each key, all at once, and returns when all flights have
// ended. No key waits for another one that has other owners.
func (e *engine) failOver(ctx context.Context, r *ring, all []*failover) {
	byOwner := make(map[string][]*failover, 1)
	admitted := make(map[string]bool, 1)
	for _, o := range all {
		owner := e.next(o, r, admitted)
		byOwner[owner] = append(byOwner[owner], o)
	}
	var wg sync.WaitGroup
	for owner, group := range byOwner {
		if len(byOwner) == 1 { // the common case needs no goroutine
			e.visit(ctx, r, owner, group)
			return
		}
		wg.Go(func() { e.visit(ctx, r, owner, group) })
	}
	wg.Wait()
}

// visit continues with the keys whose next owner is the same. More keys than fit into a
// request go one request after the other, because the owner's queue for loads has no more
// room. A slow request delays the next one by nextRequest at most.
func (e *engine) visit(ctx context.Context, r *ring, owner string, all []*failover) {
	standIn := all[0].standIn // all come from the same request
	if owner == noOwner || r.isSelf(owner) {
		if standIn {
			e.standIn()
		}
		e.loadFor(ctx, r, all, (owner != noOwner || standIn) && !r.left)
		return
	}
	var wg sync.WaitGroup
	for group := range slices.Chunk(all, wire.MaxKeys) {
		answered := make(chan struct{})
		wg.Go(func() {
			left := e.ask(ctx, r, owner, group)
			close(answered)
			if len(left) > 0 {
				e.failOver(ctx, r, left)
			}
		})
		if len(group) == len(all) {
			break
		}
		select {
		case <-answered:
		case <-time.After(nextRequest):
		}
	}
	wg.Wait()
}

// next returns the owner to ask next for a key. Whether a peer is admitted is asked once for
// all keys that go there together.
func (e *engine) next(o *failover, r *ring, admitted map[string]bool) string {
	for len(o.owners) > 0 && o.asked < maxAttempts {
		owner := o.owners[0]
		o.owners = o.owners[1:]
		if r.isSelf(owner) {
			return owner
		}
		if o.standIn && e.unable.has(owner) {
			continue
		}
		ok, known := admitted[owner]
		if !known {
			ok = e.node.admit(owner)
			admitted[owner] = ok
		}
		if ok {
			o.asked++
			return owner
		}
		e.node.countFailover(false, 1)
	}
	return noOwner
}

// ask asks a peer, waits, and returns the keys that it did not serve. Each request has the
// whole time that a load may take.
func (e *engine) ask(ctx context.Context, r *ring, peer string, all []*failover) []*failover {
	flights := make([]*flight, len(all))
	for i, o := range all {
		flights[i] = o.flight
	}
	p := e.newPeerFetch(ctx, peer, flights)
	p.done = make(chan struct{})
	p.StandIn = all[0].standIn
	e.node.ask(peer, &p.Query)
	select {
	case <-p.done:
	case <-ctx.Done(): // the cache was closed, which has ended all flights
		return nil
	}
	left := p.unserved()
	all = slices.DeleteFunc(all, func(o *failover) bool { return !slices.Contains(left, o.flight) })
	if !p.wasUnable() {
		e.node.countFailover(true, len(all))
		return all
	}
	for _, o := range all {
		e.passOn(r, o)
	}
	return all
}

// loadFor ends fetches with loads in this process.
func (e *engine) loadFor(ctx context.Context, r *ring, all []*failover, own bool) {
	begun := started{many: len(all) > 1}
	loads := make([]*flight, len(all))
	for i, o := range all {
		begun.within = o.flight.within
		load, err := e.joinFallback(o.flight.key, r.version, own, &begun)
		if err != nil {
			e.store.end(o.flight, outcome{err: err, settled: true}) // the cache was closed
		}
		loads[i] = load
	}
	e.run(ctx, &begun)
	ended := make(endings, len(loads))
	waiting := 0
	for i, load := range loads {
		if load != nil {
			load.watch(ended, i)
			waiting++
		}
	}
	for range waiting {
		i := <-ended // bounded by peekTimeout, queueTimeout and LoadTimeout
		out := loads[i].outcome
		out.settled = true
		e.store.end(all[i].flight, out)
	}
}

// lookUp returns the item of a key, from memory or the owner's. It may be stale.
func (e *engine) lookUp(ctx context.Context, key string) (it item, ok bool, err error) {
	if err := wire.CheckKey(key); err != nil {
		return it, false, err
	}
	if err := ctx.Err(); err != nil {
		return it, false, err
	}
	if e.closed.Load() {
		return it, false, ErrClosed
	}
	if e.node == nil {
		it, _, ok = e.store.look(key)
		return it, ok, nil
	}
	e.waitForFence(ctx)
	r := e.node.refresh(ctx)
	if !r.client {
		it, _, ok = e.store.look(key)
	}
	owner := r.owner(e.hash(key))
	if ok && !it.copied || owner == noOwner || r.isSelf(owner) {
		return it, ok, nil
	}
	theirs, found, err := e.lookUpAt(ctx, owner, key)
	if !found && ctx.Err() == nil {
		if it, ok := e.held(key); ok { // again: it may have expired meanwhile
			return it, true, nil
		}
	}
	return theirs, found, err
}

// An ownerLookup is a question for an entry in the memory of the key's owner.
type ownerLookup struct {
	transport.Query
	answer transport.Answer
	err    error
	done   chan struct{}
}

func (l *ownerLookup) Answer(_ int, a *transport.Answer) { l.answer = *a }

func (l *ownerLookup) End(err error) {
	l.err = err
	close(l.done)
}

var errNotAsked = errors.New("it has failed to answer, and is asked again in some seconds")

func (e *engine) lookUpAt(ctx context.Context, owner, key string) (it item, ok bool, err error) {
	key = strings.Clone(key) // the request may outlive the call
	fail := func(err error) (item, bool, error) { return item{}, false, &PeerError{Peer: owner, Key: key, Err: err} }
	if !e.node.admit(owner) {
		return fail(errNotAsked)
	}
	l := &ownerLookup{done: make(chan struct{}), answer: transport.Answer{Status: wire.Status_NOT_OWNER}}
	l.Query = transport.Query{
		Cache: e.name, Fingerprint: e.fingerprint, Keys: []string{key}, CachedOnly: true, Stale: true,
		Timeout: fetchMargin, Context: ctx, Asker: l,
	}
	if version := e.store.version(key); len(version) > 0 { // for a minute after an invalidation
		l.Extra().MinVersions = []*wire.MinVersion{{Version: version.ToWire()}}
	}
	e.node.ask(owner, &l.Query)
	select {
	case <-l.done:
	case <-ctx.Done():
		return item{}, false, ctx.Err()
	}
	if _, refused := errors.AsType[*wire.RefusedError](l.err); l.err != nil && !refused {
		return fail(l.err)
	}
	a := l.answer
	if a.Status != wire.Status_OK && a.Status != wire.Status_NOT_FOUND {
		return item{}, false, nil
	}
	it = item{bytes: a.Value, size: uint32(len(a.Value)), expires: clock.After(a.Came, a.TTL), notFound: a.Status == wire.Status_NOT_FOUND, noStore: true}
	if e.decode != nil && !it.notFound {
		it.decoded = new(decoded)
	}
	return it, true, nil
}
