package peercache

import (
	"context"
	"log/slog"
	"maps"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// The path of a Get below the typed API: memory first, then the key's in-flight call. A
// call for a key that another process owns is a fetch (fetch.go), any other a load
// (load.go). Requests of peers arrive in http.go, and serve.go answers them.

// fallbackTTL is how long a value is kept that was loaded here because no owner could be
// asked, in a cache that keeps no copies. Without it, every Get would be a load until the
// cluster has recovered.
const fallbackTTL = time.Second

// A cluster is all that a cache knows of other processes. *Node is the real one; tests put
// a deterministic one in its place.
type cluster interface {
	// views returns where the current view of the cluster is. A hit reads it without a call.
	views() *atomic.Pointer[ring]

	// refresh returns a view that is at most a second old, for a client: gossip does not tell
	// it of changes.
	refresh(ctx context.Context) *ring

	// protocol returns the protocol that makes other processes apply invalidations.
	protocol() *invalidation.Protocol

	// ask sends a peer a query and does not wait.
	ask(peer string, q *transport.Query)

	// call sends a peer any other request and returns its response. An answer other than OK
	// is a *wire.RefusedError. Circuit breakers do not stop it.
	call(ctx context.Context, peer string, req *wire.Request) (*wire.Response, error)

	// admit reports whether a peer's circuit breaker lets a query through. If it does, ask
	// must follow.
	admit(peer string) bool

	// healthy reports whether no query to a peer has failed since it last answered.
	healthy(peer string) bool

	// roundTrip returns how long a message to a peer and its answer take on their way.
	roundTrip(peer string) time.Duration

	// pending returns how many queries wait for a peer.
	pending(peer string) int32

	// countFailover counts keys whose owner failed to answer or, if asked is false, was not
	// asked because its circuit breaker was open.
	countFailover(asked bool, keys int)

	// mover returns the rebalancer, which sends entries to other processes.
	mover() *rebalancer

	// lifetime returns a context that ends when the process has left the cluster. Its cause
	// says so.
	lifetime() context.Context

	// background runs f on a goroutine that Leave waits for. It returns false, and does not
	// run f, if the process has left.
	background(f func()) bool

	unregister(e *engine)
	log() *slog.Logger
}

// An engine is a cache without the type of its values.
type engine struct {
	name      string
	seed      uint64 // of the hash that finds owners
	identity  uint64 // see identify
	opts      Options
	batch     bool // the loader takes many keys at once
	loader    loader
	admission admission
	keyLimit  keyLimit
	decode    func(bytes string) (any, error) // nil for values that are bytes
	node      cluster                         // nil for a cache of one process
	store     *store
	tracer    Tracer // nil if nothing is traced
	closed    atomic.Bool
	public    AnyCache // the cache around the engine, in a cache on a node

	// During a deploy that changes the type of the values (replicas.go).
	fingerprint uint64 // of the type
	guest       *guest // nil if the type is this process's own
	guests      guests
	unable      unablePeers
	limit       int64 // the MaxBytes of the store

	// In a cache with replicas, otherwise nil.
	hedger *hedger
	meter  *hotKeyMeter
	hot    *hotKeys

	undecodable clock.Limiter // of the warning about values that cannot be decoded

	loadTimer, fetchTimer timer // the last fields, so that hits read none beside them
}

func newEngine(name string, opts Options, batch bool) *engine {
	e := &engine{name: name, seed: consistenthash.Seed(name), identity: newIdentity(name, opts.Node), opts: opts, batch: batch, limit: opts.MaxBytes}
	e.guests.maxBytes = opts.MaxBytes
	e.admission = admission{max: opts.MaxLoads, batch: batch, longest: opts.LoadTimeout, start: func(c *call) { go e.call(c) }, overload: e.overload, standsIn: e.isStandIn}
	if opts.Node != nil {
		e.node, e.tracer = opts.Node, opts.Node.opts.Tracer
	}
	e.store = newStore(e.seed, opts, e.node)
	e.useReplicas()
	return e
}

// useReplicas makes a cache that has replicas read from them.
func (e *engine) useReplicas() {
	if e.node != nil && e.opts.Replicas > 0 {
		e.hedger, e.meter, e.hot = newHedger(e), new(hotKeyMeter), newHotKeys()
	}
}

// ring returns the current view of the cluster, nil for a cache without a node.
func (e *engine) ring() *ring {
	if e.node == nil {
		return nil
	}
	return e.store.view.Load()
}

func (e *engine) hash(key string) uint64 { return consistenthash.Hash(e.seed, key) }

func (e *engine) self() string {
	if r := e.ring(); r != nil {
		return r.url
	}
	return ""
}

func (e *engine) owner(key string) string {
	if r := e.ring(); r != nil {
		return r.owner(e.hash(key))
	}
	return ""
}

// get sets dst to the item of a key: the record that memory has, if it may be served, or the
// outcome of the key's in-flight call.
//
// Hundreds of callers may wait here, and the processor's cache cannot hold all their stacks. So the
// functions on the path of a fetch pass items by pointer, and leave rare cases to others.
func (e *engine) get(ctx context.Context, key string, rec record, expires int64, seen lookup, dst *item) error {
	if (seen != missing || e.isFenced()) && e.getHeld(ctx, key, rec, expires, seen, dst) {
		return notFoundError(dst)
	}
	begun := started{waits: true}
	f, err := e.join(ctx, key, &begun)
	switch {
	case err != nil:
		return err
	case e.tracer != nil:
		return e.awaitTraced(ctx, f, &begun, dst)
	default:
		return e.await(ctx, f, &begun, dst)
	}
}

// getHeld sets dst to the item that memory has, at once or when the fence is down. It reports whether
// there is one.
func (e *engine) getHeld(ctx context.Context, key string, rec record, expires int64, seen lookup, dst *item) bool {
	var reloads started
	it, ok := e.hit(key, rec, expires, seen, &reloads)
	if ok {
		e.runReloads(ctx, &reloads)
	} else if e.waitForFence(ctx) {
		it, ok = e.store.fresh(key)
	}
	if ok {
		*dst = it
	}
	return ok
}

// await runs the flight of a Get if it is new, waits for it, and sets dst to its item.
func (e *engine) await(ctx context.Context, f *flight, begun *started, dst *item) error {
	e.run(ctx, begun)
	begun.caller.lendPlace()
	if f == begun.fetch.flight && f.request != nil {
		f.request.Receive(ctx)
	}
	ended := f.wait(ctx)
	if err := begun.caller.takePlace(); err != nil {
		return err
	}
	if !ended {
		return ctx.Err()
	}
	*dst = f.outcome.item
	err := f.outcome.err
	if f == begun.fetch.flight {
		e.store.release(f)
	}
	if err == nil {
		err = notFoundError(dst)
	}
	return err
}

// awaitTraced is await within a span.
func (e *engine) awaitTraced(ctx context.Context, f *flight, begun *started, dst *item) (err error) {
	ctx, end := e.traced(ctx, map[string]*flight{f.key: f}, begun)
	defer func() { end(outcome{item: *dst, err: err}.failure()) }()
	return e.await(ctx, f, begun, dst)
}

// hit returns the item of a record that the store has found, if it may be served. If the
// item is stale, a flight to replace it is added to reloads, unless one is running or the
// last one failed a moment ago. An item that is about to expire may get one too.
func (e *engine) hit(key string, rec record, expires int64, seen lookup, reloads *started) (item, bool) {
	switch seen {
	case missing:
		return item{}, false
	case plain:
		return e.store.itemOf(rec, expires), true
	}
	at := clock.Now()
	it, stale, ok := e.store.judge(key, rec, expires, at)
	if !ok || e.isClient() {
		e.store.gets.miss()
		return item{}, false
	}
	e.store.gets.hit(rec.has(copiedRecord))
	switch {
	case stale:
		e.store.shard(key).staleHits.Add(1)
		if e.store.due(it, at) {
			_, _ = e.join(context.Background(), key, reloads) // no caller waits for it
		}
	case it.reloadAt() <= at:
		e.refreshAhead(key, &it, at, reloads)
	}
	return it, true
}

// runReloads runs flights that no caller waits for. They get none of the values of ctx but the trace: the
// request that has found the old value is over, and its tenant or token is not that of later readers.
func (e *engine) runReloads(ctx context.Context, reloads *started) {
	if len(reloads.loads) > 0 || reloads.fetch.flight != nil {
		e.run(e.traceOnly(ctx), reloads)
	}
}

// refreshAhead is called for each request of an item in the last tenth of its TTL, and may add a load to
// begun. Only the key's owner reloads, so that there is one load in the cluster. Afterwards it.ahead is 0
// if the owner needs no further request.
func (e *engine) refreshAhead(key string, it *item, at int64, begun *started) {
	if e.owner(key) != e.self() {
		it.ahead = 0
		return
	}
	if f := e.store.reloadEarly(key, at); f != nil {
		it.ahead = 0
		begun.loads = append(begun.loads, f)
	}
}

// isClient reports whether this process serves nothing from memory to its own callers: see ring.client.
func (e *engine) isClient() bool {
	r := e.ring()
	return r != nil && r.client
}

// held returns the item of a key that this process would serve from memory. It counts nothing.
func (e *engine) held(key string) (item, bool) {
	if e.isClient() {
		return item{}, false
	}
	return e.store.fresh(key)
}

// waitForFence waits if the fence is up, and reports whether it was and is down now.
func (e *engine) waitForFence(ctx context.Context) bool {
	return e.isFenced() && !e.isClient() && e.store.fence.Wait(ctx)
}

func (e *engine) isFenced() bool { return e.node != nil && e.store.fence.IsUp() }

// notFoundError returns ErrNotFound for an item that remembers that the key has no value.
func notFoundError(it *item) error {
	if it.notFound {
		return ErrNotFound
	}
	return nil
}

// getMany is get for many keys. Their misses are fetched with one request for each owner
// and loaded together, and each key shares its in-flight call with other callers.
func (e *engine) getMany(ctx context.Context, keys []string) map[string]outcome {
	outs := make(map[string]outcome, len(keys))
	flights := make(map[string]*flight)
	begun, reloads := started{many: true}, started{}
	e.waitForFence(ctx)
	for _, key := range keys {
		if _, seen := outs[key]; seen {
			continue
		}
		rec, expires, seen := e.store.get(key)
		if it, ok := e.hit(key, rec, expires, seen, &reloads); ok {
			outs[key] = outcome{item: it}
			continue
		}
		f, err := e.join(ctx, key, &begun)
		outs[key] = outcome{err: err}
		if f != nil {
			flights[key] = f
		}
	}
	e.runReloads(ctx, &reloads)
	if len(flights) > 0 && e.tracer != nil {
		var end func(error)
		ctx, end = e.traced(ctx, flights, &begun)
		defer func() { end(firstFailure(maps.Values(outs))) }()
	}
	e.run(ctx, &begun)
	awaitAll(ctx, flights, outs)
	return outs
}

// loadHere runs the loader in this process for keys whose values from another process cannot
// be decoded here. Only a Codec of the user's can cause that: values of other types are kept apart. It
// does not ask other processes again, because they have the same bytes.
func (e *engine) loadHere(ctx context.Context, keys []string, cause error) map[string]outcome {
	if e.undecodable.Allow() {
		e.node.log().Warn("peercache: cannot decode a peer's value: use the same codec on all nodes, or a new cache name",
			"cache", e.name, "err", cause)
	}
	outs := make(map[string]outcome, len(keys))
	flights := make(map[string]*flight)
	begun := started{within: callOf(ctx).within(), many: true}
	r := e.ring()
	for _, key := range keys {
		own := !r.left && r.isSelf(r.owner(e.hash(key)))
		f, err := e.joinFallback(key, r.version, own, &begun)
		outs[key] = outcome{err: err}
		if f != nil {
			flights[key] = f
		}
	}
	if len(begun.loads) > 0 {
		e.admit(&call{ctx: context.WithoutCancel(ctx), flights: begun.loads})
	}
	awaitAll(ctx, flights, outs)
	return outs
}

// awaitAll adds the outcomes of flights to outs.
func awaitAll(ctx context.Context, flights map[string]*flight, outs map[string]outcome) {
	var caller *call
	if len(flights) > 0 {
		caller = callOf(ctx)
	}
	caller.lendPlace()
	for key, f := range flights {
		if f.wait(ctx) {
			outs[key] = f.outcome
		} else {
			outs[key] = outcome{err: ctx.Err()}
		}
	}
	if err := caller.takePlace(); err != nil {
		for key := range flights {
			outs[key] = outcome{err: err}
		}
	}
	for key, out := range outs {
		if out.err == nil && out.item.notFound {
			out.err = ErrNotFound
			outs[key] = out
		}
	}
}

// started are new flights, which the caller has to run.
type started struct {
	fetch   startedFetch   // most Gets start at most one
	fetches []startedFetch // the others
	loads   []*flight

	// Of the caller that the next one is for.
	caller *call    // whose loader it is, nil if none
	within []uint64 // the loads that wait for it, as wire.Get has them
	many   bool     // it gets several keys
	waits  bool     // it waits for the only fetch
}

// joiner returns the caller as the store of e knows it.
func (s *started) joiner(e *engine) joiner {
	switch {
	case !e.batch || len(s.within) == 0:
		return anyJoiner
	case s.many:
		return nestedGetMany
	default:
		return nestedGet
	}
}

// A startedFetch is a new fetch, and the first owner of its key.
type startedFetch struct {
	flight *flight
	owner  string
}

func (s *started) add(f startedFetch) {
	if s.fetch.flight == nil {
		s.fetch = f
		return
	}
	s.fetches = append(s.fetches, f)
}

// run runs new flights and does not wait. They get the values of ctx, but not its end.
func (e *engine) run(ctx context.Context, begun *started) {
	if len(begun.loads) > 0 {
		e.load(ctx, begun.loads)
	}
	switch {
	case begun.fetch.flight == nil:
	case len(begun.fetches) == 0:
		if peer := e.pickHolder(begun.fetch); e.node.admit(peer) {
			p := e.newSingleFetch(ctx, peer, begun.fetch.flight)
			p.CachedOnly = peer != begun.fetch.owner
			p.Reads = begun.waits && e.hedger == nil // a replica's answer must reach the caller too
			e.node.ask(peer, &p.Query)
			e.hedger.watch(peer, begun.fetch.flight)
			return
		}
		e.startFetch(ctx, "", false, []*flight{begun.fetch.flight})
	default:
		e.fetchAll(ctx, append(begun.fetches, begun.fetch))
	}
}

// fetchAll sends one request to each owner. Keys that do not fit into one request, or whose
// first owner cannot be asked, are left to a goroutine.
func (e *engine) fetchAll(ctx context.Context, fetches []startedFetch) {
	byOwner := make(map[string][]*flight)
	for _, f := range fetches {
		byOwner[f.owner] = append(byOwner[f.owner], f.flight)
	}
	for owner, flights := range byOwner {
		if len(flights) <= wire.MaxKeys && e.node.admit(owner) {
			e.node.ask(owner, &e.newPeerFetch(ctx, owner, flights).Query)
			e.hedger.watch(owner, flights...)
			continue
		}
		e.startFetch(ctx, "", false, flights)
	}
}

// join joins the flight of a key, or adds a new one to begun: a load if this process owns
// the key, otherwise a fetch. If memory has the item by now, the flight has ended with it.
func (e *engine) join(ctx context.Context, key string, begun *started) (*flight, error) {
	if err := wire.CheckKey(key); err != nil {
		return nil, err
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	begun.caller = callOf(ctx)
	begun.within = begun.caller.within()
	if err := e.checkNested(begun.within, key); err != nil {
		return nil, err
	}
	r := e.ring()
	if r == nil {
		return e.joinLoad(key, 0, true, begun)
	}
	if r.client {
		return e.joinNone(ctx, key, begun)
	}
	owner := r.owner(e.hash(key))
	if owner == r.url {
		return e.joinLoad(key, r.version, !r.left, begun)
	}
	f, isNew, err := e.store.join(fetchFlight, key, r.version, false, begun.joiner(e))
	if isNew {
		f.within = begun.within
		begun.add(startedFetch{f, owner})
	}
	return f, err
}

// joinNone is join for a client. Each Get has a flight of its own: one that is running may have begun
// before an invalidation of which the client does not hear.
func (e *engine) joinNone(ctx context.Context, key string, begun *started) (*flight, error) {
	owner := e.node.refresh(ctx).owner(e.hash(key))
	if owner == noOwner {
		return e.joinFallback(key, 0, false, begun)
	}
	f, err := e.store.unlisted(fetchFlight, key)
	if f != nil {
		f.within = begun.within
		begun.add(startedFetch{f, owner})
	}
	return f, err
}

// joinLoad joins the load of a key, or adds a new one to begun. own says that this process
// is in the key's preference list in the ring of this version, and keeps the value for its
// full TTL.
func (e *engine) joinLoad(key string, version uint32, own bool, begun *started) (*flight, error) {
	f, isNew, err := e.store.join(loadFlight, key, version, own, begun.joiner(e))
	if isNew {
		f.within = begun.within
		begun.loads = append(begun.loads, f)
	}
	return f, err
}

// joinFallback is joinLoad for a key whose owners could not provide its value. It counts the load if
// it is new and own is false.
func (e *engine) joinFallback(key string, version uint32, own bool, begun *started) (*flight, error) {
	before := len(begun.loads)
	var f *flight
	var err error
	if e.isClient() {
		if f, err = e.store.unlisted(loadFlight, key); f != nil {
			f.within = begun.within
			begun.loads = append(begun.loads, f)
		}
	} else {
		f, err = e.joinLoad(key, version, own, begun)
	}
	if !own && len(begun.loads) > before {
		e.store.shard(key).fallbackLoads.Add(1)
	}
	return f, err
}

// jitter is the part of its TTL by which an entry may expire early. Otherwise entries that
// were loaded together would expire together, and the origin would get all loads at once.
const jitter = 20 // one twentieth

// jitteredTTL returns how long a value with this TTL is kept here.
func (e *engine) jitteredTTL(ttl time.Duration) time.Duration {
	ttl = e.cappedTTL(ttl)
	return ttl - rand.N(ttl/jitter+1)
}

// cappedTTL returns ttl, or MaxTTL if ttl is longer or 0.
func (e *engine) cappedTTL(ttl time.Duration) time.Duration {
	if ttl <= 0 || ttl > e.opts.MaxTTL {
		return e.opts.MaxTTL
	}
	return ttl
}

func (e *engine) close() {
	if e.closed.Swap(true) {
		return
	}
	if e.node != nil {
		e.node.unregister(e)
	}
	e.store.close()
	e.guests.mu.Lock()
	defer e.guests.mu.Unlock()
	e.dismissLocked(func(*engine) bool { return true })
}

func (e *engine) stats() Stats {
	var s Stats
	for i := range e.store.shards {
		s.add(&e.store.shards[i].counters)
	}
	s.count(e.store.gets, e.store.items)
	s.LoadDurations, s.FetchDurations = e.loadTimer.histogram(), e.fetchTimer.histogram()
	s.LoadCalls, s.LoadTime = s.LoadDurations.Count(), s.LoadDurations.Sum
	running, queued := e.admission.busy()
	s.RunningLoads, s.QueuedLoads, s.MaxLoads = int64(running), int64(queued), int64(e.opts.MaxLoads)
	s.MaxBytes = e.guests.limit()
	for _, g := range e.guests.all() {
		s.Entries += int64(g.store.items.Len())
		s.Bytes += g.store.items.Bytes()
	}
	return s
}
