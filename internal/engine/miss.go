package engine

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/peercache/peercache/internal/base/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/ring"
	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/wire"
)

// This file has the path of a Get that is not a plain cache hit, from top to bottom:
//
//  1. Memory may have an entry after all: one that is stale, "not found", not yet decoded, from before a change of the ring,
//     or a copy that has outlived CopyTTL (confirm.go). With a StaleWait, the caller of a stale entry waits for its reload (stalewait.go).
//  2. Otherwise the caller joins the key's in-flight call, or starts one, and waits for it. The call is a fetch if another
//     process owns the key, and a load if this one does.
//  3. A fetch asks the owners of the key in order, two at most. An owner that is unreachable, silent or refuses is passed over,
//     and so is one whose loads keep failing (failing.go).
//     If this process is the next owner, or if none is left, the fetch goes on as a load. In the second case the value is kept
//     only as a copy, for CopyTTL.
//  4. For a minute after a change of the ring, a load first asks the previous owners for the entry in their memory.
//  5. Otherwise the load calls the user's loader (load.go), if the cache has one (noloader.go).
//
// The result of an owner's load is final: a value, "not found" or the loader's error ends the fetch. So does a timeout of an owner
// that is alive, and still loads after LoadTimeout. Another process would only put the same load on the origin. Errors are
// remembered only by the process whose loader returned them, and only with an ErrorTTL. Only a value that no message can
// carry is loaded again by the asker (toolarge.go).
//
// A process that is no member, because it is joining or has left other members behind, skips step 1. Its calls are private: no
// other caller joins them, and their results are not stored. The last member to leave goes on like a cache without a node.
//
// Whichever step has the value ends the call. The store then keeps the value, and wakes all callers.
//
// A fetch has no goroutine of its own, because that takes 3.9 times the CPU time. The caller sends the first request,
// and each answer drives the next step.

// maxAttempts is how many owners a fetch asks before it loads by itself. A third attempt would add one more timeout to the
// wait. It would help only if two nodes died within the few seconds that gossip needs to notice.
const maxAttempts = 2

// A missPath gets the values that a cache does not have ready in memory.
type missPath struct {
	*namedStore
	fence   *invalidation.Fence
	loader  *loader
	tracer  *tracer // nil if nothing is traced
	hedger  hedger
	copies  confirmer
	callers callerReporter
	unable  unablePeers

	tooLarge      tooLargeKeys
	cannotAskBack unablePeers // which are unable only for callers of GetOrLoad

	failovers, skips *atomic.Int64 // of the node: see NodeStats
	codecWarnings    clock.Limiter
	crashWarnings    [maxCrashWarnings]clock.Limiter

	// spareManyGets are earlier calls of GetMany. A new one would allocate more for each key than a small value takes.
	spareManyGets sync.Pool

	open  context.Context // ends at Close
	close context.CancelFunc
}

func newMissPath(n *namedStore, l *loader, failovers, skips *atomic.Int64) *missPath {
	m := &missPath{
		namedStore: n,
		fence:      n.cluster.Protocol().Fence(),
		loader:     l,
		tracer:     newTracer(n.cfg),
		failovers:  failovers,
		skips:      skips,
	}
	m.hedger.named, m.copies.named, m.callers.named = n, n, n
	m.open, m.close = context.WithCancel(context.Background())
	return m
}

// get returns the value of a key for which [store.Store.Find] has had no hit.
//
// Hundreds of callers may wait here, and the processor's cache cannot hold all their stacks. So the functions on the way of a
// fetch pass results by pointer, and leave rare cases to other functions.
func (m *missPath) get(ctx context.Context, key string, found store.Finding) (store.Value, error) {
	var r store.Result
	if mayBeInMemory := found == store.NeedsCheck || m.fence.IsUp(); !mayBeInMemory || !m.fromMemory(ctx, key, found, &r) {
		hasDoubts := m.fence.HasDoubts() && ctx.Err() == nil
		m.fromCall(ctx, key, &r)
		if hasDoubts {
			m.serveMemoryIfFailed(key, &r)
		}
		m.countClusterMiss(&r)
	}
	m.noteInput(ctx, &r)
	if err := r.ErrForCaller(); err != nil {
		return store.Value{}, err
	}
	v, err := m.store.Value(key, &r.Entry)
	if err != nil {
		return m.replaceUndecodable(ctx, key, err)
	}
	return v, nil
}

// Step 1: memory.

// fromMemory sets dst to the entry of a key if that may be served, or to the result of waiting for its reload, and reports whether it has. After
// a pause of the process, the fence is up and blocks memory until the process has the invalidations that it missed. fromMemory waits for that.
func (m *missPath) fromMemory(ctx context.Context, key string, found store.Finding, dst *store.Result) (ok bool) {
	if found == store.NeedsCheck {
		var reloads newCalls
		var hold *store.Call
		if dst.Entry, hold, ok = m.checkMemory(ctx, key, &reloads); ok {
			m.runReloads(ctx, &reloads)
			if hold != nil {
				m.awaitHold(ctx, key, hold, dst)
			}
			return true
		}
	}
	if m.waitForFence(ctx) {
		dst.Entry, ok = m.store.Peek(key)
	}
	return ok
}

// checkMemory returns the entry of a key if it may be served, and counts the Get. If the entry is stale or about to expire, a
// call that replaces it may be added to reloads. If hold is not nil, the caller has to wait for that call instead of taking the entry.
func (m *missPath) checkMemory(ctx context.Context, key string, reloads *newCalls) (e store.Entry, hold *store.Call, ok bool) {
	at := clock.Now()
	e, stale, ok := m.store.Get(key, at)
	switch {
	case e.WantsConfirmation():
		m.copies.add(key)
	case !ok || !e.WantsReload(at):
	case stale:
		c, owner, isNew, _ := m.join(context.Background(), key, store.How{InBackground: true})
		if isNew {
			reloads.add(c, owner)
		}
		hold = m.holdForCaller(ctx, &e, c, isNew)
	case m.owns(key): // only the owner refreshes ahead, so that there is one load in the cluster
		if c := m.store.RefreshAhead(key, at); c != nil {
			reloads.add(c, "")
		}
	}
	if hold != nil {
		m.store.CountMiss()
	} else if stale {
		m.store.CountStaleHit()
	}
	return e, hold, ok
}

// joinReload returns the load that replaces the stale entry of a key, or nil if the cache is closed. If isNew is true, the caller has to run it.
func (n *namedStore) joinReload(key string) (load *store.Call, isNew bool) {
	load, isNew, _ = n.store.Join(key, store.How{Source: store.Load, Own: n.store.Ring().Stage.KeepsFullTTL(), InBackground: true})
	return load, isNew
}

// runReloads runs calls for which no caller waits. They get none of the values of ctx but the trace: the request that has found
// the old value is over, and its tenant or token is not that of later readers.
func (m *missPath) runReloads(ctx context.Context, reloads *newCalls) {
	if len(reloads.fetches)+len(reloads.loads) > 0 {
		m.run(m.tracer.only(ctx), reloads)
	}
}

// waitForFence waits if the process is catching up after a pause, and reports whether it was and has caught up now.
func (m *missPath) waitForFence(ctx context.Context) bool {
	if !m.fence.IsUp() || !m.store.Ring().Stage.ServesMemory() {
		return false
	}
	ctx, stop := m.untilClose(ctx)
	defer stop()
	return m.fence.Wait(ctx)
}

// serveMemoryIfFailed is for a process that is or was cut off, and so may have doubted its entry of a key. If the call that was to
// replace the entry has failed, or the caller's deadline has passed, the caller gets the entry after all. The process may be the
// only survivor, and the loads that its doubt causes must not turn into an outage. Without a loader, the caller has a way of its
// own to the origin, and the entry stays in doubt.
func (m *missPath) serveMemoryIfFailed(key string, r *store.Result) {
	if err := r.Failure(); err != nil && !errors.Is(err, context.Canceled) && m.cfg.HasLoader() {
		if e, ok := m.store.Reprieve(key, errors.Is(err, context.DeadlineExceeded)); ok {
			m.cfg.reloadFailed(key, err)
			*r = store.Result{Entry: e}
		}
	}
}

// Step 2: the in-flight call.

// fromCall joins the call of a key, runs it if it is new, waits for it, and sets dst to its result.
func (m *missPath) fromCall(ctx context.Context, key string, dst *store.Result) {
	w := m.newWaiter(ctx, false)
	c, owner, isNew, err := m.join(ctx, key, w.how)
	if err != nil {
		dst.Err = err
		return
	}
	if m.tracer != nil {
		var endSpan func(error)
		ctx, endSpan = m.traceGet(ctx, c, isNew)
		defer func() { endSpan(dst.Failure()) }()
	}
	var q *request
	switch {
	case !isNew:
	case c.IsLoad():
		m.askPreviousOwners(ctx, []*store.Call{c})
	default:
		q = m.askOwnerOf(ctx, route{call: c, firstOwner: owner}, w.loader == nil)
	}
	if !w.justWaits(c, isNew) {
		w.awaitOne(ctx, key, c, dst)
		return
	}
	if q != nil {
		q.Receive(ctx) // a lone caller reads the answer itself, which saves it a switch of goroutines
	}
	if !c.Wait(ctx) {
		dst.Err = ctx.Err()
		m.callers.leave(c)
		return
	}
	c.CopyResult(dst)
	if q != nil {
		c.Release()
	}
}

func (m *missPath) traceGet(ctx context.Context, c *store.Call, isNew bool) (context.Context, func(error)) {
	if isNew {
		return m.tracer.startGet(ctx, []*store.Call{c}, nil)
	}
	return m.tracer.startGet(ctx, nil, []*store.Call{c})
}

// join returns the call of a key: a load if this process owns the key or its value is too large to be sent, otherwise a fetch
// whose first owner it returns too. If isNew is true, the caller has to run the call. how says who the caller is.
func (m *missPath) join(ctx context.Context, key string, how store.How) (c *store.Call, owner string, isNew bool, err error) {
	if err = m.checkJoin(ctx, key, &how); err != nil {
		return nil, "", false, err
	}
	r := m.store.Ring()
	if !r.Stage.ServesMemory() {
		// A process that is no member hears of no invalidation. A call that is running may have begun before one, so each Get
		// has a call of its own.
		r, how.Private = m.refreshRing(ctx), true
	}
	switch owner = r.Owner(m.Hash(key)); {
	case !how.Private && owner == r.URL:
		how.Source, how.Ring = store.Load, r.Version
		how.Own = r.Stage.KeepsFullTTL()
		how.Private = m.cfg.hasClient()
	case owner == ring.NoOwner:
		c, isNew, err = m.joinLoadHere(key, how)
		return c, owner, isNew, err
	case m.tooLarge.has(key):
		how.Ring = r.Version
		if c, isNew, err = m.joinLoadHere(key, how); isNew {
			c.Watch(&m.tooLarge, 0)
		}
		return c, owner, isNew, err
	default:
		how.Source, how.Ring = store.Fetch, r.Version
	}
	c, isNew, err = m.store.Join(key, how)
	m.callers.join(c, isNew, &how)
	if !isNew {
		m.loader.leases.Hurry(c)
	}
	return c, owner, isNew, err
}

// checkJoin returns why a caller must not join the call of a key, or nil.
func (m *missPath) checkJoin(ctx context.Context, key string, how *store.How) error {
	if err := wire.CheckKey(key); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	return m.checkNested(how.OuterLoads, key)
}

// newCalls are calls that a caller has started, and has yet to run.
type newCalls struct {
	fetches []route
	loads   []*store.Call
}

func (calls *newCalls) add(c *store.Call, owner string) {
	if c.IsLoad() {
		calls.loads = append(calls.loads, c)
		return
	}
	calls.fetches = append(calls.fetches, route{call: c, firstOwner: owner})
}

// run runs new calls, and does not wait for them. They get the values of ctx, but do not end with it.
func (m *missPath) run(ctx context.Context, calls *newCalls) {
	m.askPreviousOwners(ctx, calls.loads)
	m.askOwners(ctx, calls.fetches)
}

// Step 3: the owners.

// A route is a fetch on its way along the owners of its key. All processes go by the same list of owners. So when an owner is
// dead they all turn to the same next one, and the key is still loaded once.
type route struct {
	call       *store.Call
	firstOwner string
	detour     *detour // nil while the fetch is at its first owner, where most fetches end
}

func (r route) key() string { return r.call.Key() }

// A detour is the rest of a route whose first owner has not served it. A Set goes the same way (set.go).
//
// A detour begins on the key's preference list. toStandIn says that it has gone beyond that list, for one of two reasons:
//
//	set by         because a process                       owners then has
//	turnToStandIn  cannot load the key: it has another     all processes in the key's order of owners, from the first on
//	               type or no such cache, or it is failing
//	addStandIns    has left or ended, and was the last     the processes that follow the preference list in that order
//	               of the preference list
//
// In both cases the detour skips the peers that are known to be unable, and asks the next process to stand in for the key's owners.
type detour struct {
	ring       *ring.Ring
	owners     []string // the processes of that ring that are still to be tried, in order
	asked      int      // counts the requests against maxAttempts. A process that declines or has given up the key does not count
	crashes    int      // counts the last requests in a row whose connections broke off: see crashes.go
	toStandIn  bool
	isTooLarge bool // an owner has said that the value fits into no message. No owners are left then
}

// newDetour returns the way along the owners of a key, without one that need not be tried again.
func (m *missPath) newDetour(key, without string, asked int) *detour {
	r := m.store.Ring()
	owners := slices.DeleteFunc(r.Owners(m.Hash(key), ring.Preferred(m.cfg.Replicas)), func(owner string) bool { return owner == without })
	return &detour{ring: r, owners: owners, asked: asked}
}

// A step is where a route leads next.
type step struct {
	peer      string // to be asked; "" if the key is loaded here
	asStandIn bool   // the peer, or this process, loads the key even if it is not among the key's owners
	asOwner   bool   // this process keeps the value that it loads for its whole TTL, and not as a copy
	canLoad   bool   // callers of GetOrLoad wait for the key here, so the peer may ask back
}

// askOwners takes the next step of each route. The keys that go to the same peer go together, and no key waits for a key that
// goes elsewhere. The result of the owner's load ends a fetch (request.go). The keys that the peer refuses, or does not answer
// at all, come back through ownerFailed.
func (m *missPath) askOwners(ctx context.Context, routes []route) {
	if len(routes) == 0 {
		return
	}
	for next, routes := range m.byNextStep(routes) {
		switch {
		case next.peer == "":
			m.loadInPlaceOfOwners(ctx, next, routes)
		case wire.Fitting(routes, route.key) < len(routes):
			m.sendInGroups(ctx, next, routes, m.groupSize(routes))
		default:
			m.send(m.newRequest(ctx, next, routes))
		}
	}
}

// byNextStep returns copies of routes, in their order, by the steps that they take next.
func (m *missPath) byNextStep(routes []route) map[step][]route {
	byStep, admitted := make(map[step][]route, 1), make(map[string]bool, 1)
	for len(routes) > 0 {
		first, n := &routes[0], 1
		next := m.nextStep(first, admitted)
		for first.detour == nil && n < len(routes) && routes[n].detour == nil && routes[n].firstOwner == first.firstOwner &&
			m.loader.leases.CanLoad(routes[n].key()) == next.canLoad {
			n++ // it takes the same step
		}
		byStep[next], routes = append(byStep[next], routes[:n]...), routes[n:]
	}
	return byStep
}

// askOwnerOf is askOwners for one route, and allocates nothing at the first owner. It returns the request, if there is one. If
// callerReads is set, the caller has to call its Receive.
func (m *missPath) askOwnerOf(ctx context.Context, r route, callerReads bool) *request {
	next := m.nextStep(&r, nil)
	if next.peer == "" {
		m.loadInPlaceOfOwners(ctx, next, []route{r})
		return nil
	}
	q := m.newSingleRequest(ctx, next, &r)
	q.Reads = callerReads && m.cfg.Replicas == 0 // the answer of a replica must reach the caller too
	m.send(q)
	return q
}

// nextStep returns the next owner of a route whose circuit breaker is closed, or that the key is to be loaded here: because
// this process is the next owner, or because none is left. admitted, unless it is nil, remembers the breakers for other routes.
func (m *missPath) nextStep(r *route, admitted map[string]bool) step {
	canLoad := m.loader.leases.CanLoad(r.key())
	if r.detour == nil {
		if m.admit(r.firstOwner, admitted) {
			return step{peer: r.firstOwner, canLoad: canLoad}
		}
		r.detour = m.newDetour(r.call.Key(), r.firstOwner, 0)
	}
	d := r.detour
	isUnable := func(peer string) bool { return m.isUnable(peer, canLoad) }
	admit := func(peer string) bool {
		if !m.cfg.HasLoader() { // as a Set does
			m.passOverIfEnded(d, peer, m.Hash(r.key()))
		}
		return m.admit(peer, admitted)
	}
	switch owner, ok := d.next(isUnable, admit); {
	case !ok:
		return step{asStandIn: d.toStandIn, asOwner: d.toStandIn && d.ring.Stage.KeepsFullTTL()}
	case d.ring.IsSelf(owner):
		return step{asStandIn: d.toStandIn, asOwner: d.ring.Stage.KeepsFullTTL()}
	default:
		return step{peer: owner, asStandIn: d.toStandIn, canLoad: canLoad}
	}
}

// next takes the next process off a detour: this process, or a peer that admit lets through. ok is false if none is left, or if
// enough have been asked.
func (d *detour) next(isUnable, admit func(peer string) bool) (owner string, ok bool) {
	for len(d.owners) > 0 && d.asked < maxAttempts {
		owner, d.owners = d.owners[0], d.owners[1:]
		switch {
		case d.ring.IsSelf(owner):
			return owner, true
		case d.toStandIn && isUnable(owner):
		case admit(owner):
			d.asked++
			return owner, true
		}
	}
	return "", false
}

// isUnable reports whether a peer is known to be unable to load keys for a fetch, which may be one for callers of GetOrLoad.
func (m *missPath) isUnable(peer string, canLoad bool) bool {
	return m.unable.has(peer) || canLoad && m.cannotAskBack.has(peer)
}

// admit reports whether the circuit breaker of a peer lets a request through.
func (m *missPath) admit(peer string, admitted map[string]bool) bool {
	ok, isKnown := admitted[peer]
	if !isKnown {
		ok = m.cluster.Admit(peer)
		if admitted != nil {
			admitted[peer] = ok
		}
	}
	if !ok {
		m.skips.Add(1)
	}
	return ok
}

// ownerFailed prepares the next step of a route whose request has ended without an answer to it. err is that of the request, and
// may be nil. isUnable says that the peer works, but has no such cache, another type of values in it, or a loader that keeps
// failing.
//
// It retains the fetch, as all code does that takes a fetch away from its first request. Otherwise this could happen, once anything
// but its present request can end a fetch that is not retained (TestFetchThatOutlivesItsFirstRequestIsNotRecycled):
//
//  1. The request ends, and starts askNextOwners on a new goroutine.
//  2. The fetch ends, and sends its one wake-up.
//  3. askNextOwners takes that wake-up in TryWait, and the caller waits forever. Or the caller takes it and recycles the fetch, and
//     askNextOwners sends a request for another caller's key.
func (m *missPath) ownerFailed(r *route, err error, isUnable bool) {
	r.call.Retain()
	if r.detour == nil && errors.Is(err, ErrLeft) {
		// The owner is not at fault: this process has left meanwhile, and has closed its connections.
		r.detour = m.newDetour(r.call.Key(), "", 0)
		return
	}
	if r.detour == nil {
		r.detour = m.newDetour(r.call.Key(), r.firstOwner, 1)
	}
	if isUnable {
		m.turnToStandIn(r)
		return
	}
	if !m.cfg.HasLoader() && (err == nil || ownsNoMore(err)) { // a Set has gone on too, and no load could replace its value
		r.detour.passOver(m.Hash(r.key()), m.cfg.Replicas)
	}
	m.failovers.Add(1)
}

// turnToStandIn makes a route go on from a process that cannot load the key, because it runs a version of the program with another
// type of values or without this cache, or because its loads keep failing. The key is then loaded by a stand-in: the first process
// in the order of all the key's owners that can load it. So all processes of this version find the same one.
func (m *missPath) turnToStandIn(r *route) { r.detour.turnToStandIn(m.Hash(r.key())) }

func (d *detour) turnToStandIn(hash uint64) {
	if d.toStandIn {
		d.asked-- // the request does not count, because it has taken no timeout
		return
	}
	d.toStandIn = true
	d.asked = 0
	d.owners = d.ring.Owners(hash, d.ring.Table.Len())
}

// askNextOwners is askOwners for routes that have come back. It runs on a goroutine of its own, because it may call the user's
// tracer, and its caller reads the answers to all other requests of a connection.
func (m *missPath) askNextOwners(ctx context.Context, routes []route) {
	// A replica may have answered meanwhile, or the cache was closed.
	m.askOwners(ctx, slices.DeleteFunc(routes, func(r route) bool { return r.call.TryWait() }))
}

// loadInPlaceOfOwners continues fetches as loads in this process. Each fetch ends with the result of its load.
func (m *missPath) loadInPlaceOfOwners(ctx context.Context, here step, routes []route) {
	m.warnOfCrashes(routes)
	if here.asStandIn {
		m.standIn()
	}
	if !slices.ContainsFunc(routes, func(r route) bool { return !r.call.RefreshesAhead() }) {
		ctx = m.tracer.only(ctx) // no caller waits for early reloads
	}
	fetches, loads := make(fetchesOfLoads, len(routes)), make([]*store.Call, len(routes))
	var newLoads []*store.Call
	for i, r := range routes {
		r.call.Retain() // the watchers of the load refer to it: see ownerFailed
		how := m.howToJoin(r.call.OuterLoads(), len(routes) > 1)
		how.Ring, how.Own = r.detour.ring.Version, here.asOwner
		how.Patience = m.store.TimeLeft(0, r.call)
		load, isNew, _ := m.joinLoadHere(r.call.Key(), how) // nil if the cache is closed, which ends the fetch
		fetches[i], loads[i] = r.call, load
		if isNew {
			newLoads = append(newLoads, load)
		}
	}
	m.askPreviousOwners(ctx, newLoads)
	m.loader.deepen(slices.Values(loads))
	for i, load := range loads {
		if load != nil {
			load.Watch(fetches, i)
		}
	}
}

// fetchesOfLoads is a [store.Watcher] that ends its i-th fetch with the result of the i-th load.
type fetchesOfLoads []*store.Call

func (fetches fetchesOfLoads) CallEnded(load *store.Call, i int) {
	fetches[i].EndWith(load)
	fetches[i] = nil // or the other loads would keep its value (TestNothingIsKeptOfKeysThatAreLoadedInPlaceOfDeadOwner)
}

// joinLoadHere joins the load of a key whose owners could not provide its value. Unless how.Own is set, a new load counts
// as a fallback, and its value is kept as a copy.
func (m *missPath) joinLoadHere(key string, how store.How) (load *store.Call, isNew bool, err error) {
	isFallback := !how.Own
	if how.Source, how.Private = store.Load, !m.store.Ring().Stage.ServesMemory(); how.Private {
		how.Own = false
	}
	if load, isNew, err = m.store.Join(key, how); isNew && isFallback && (m.cfg.HasLoader() || m.loader.leases.CanLoad(key)) {
		m.counters.mine().fallbackLoads.Add(1)
	}
	return load, isNew, err
}

// Step 4: the previous owners.

// askPreviousOwners runs new loads, and does not wait for them. The load of a key that has had other owners within the last
// minute calls the loader only if none of these has the entry.
func (m *missPath) askPreviousOwners(ctx context.Context, loads []*store.Call) {
	if len(loads) == 0 {
		return
	}
	m.cluster.ExpectJoin()
	r := m.store.Ring()
	if len(r.Recent) == 0 || !r.Stage.ServesMemory() || m.cluster.Protocol().Bootstrapping() {
		m.startLoads(ctx, loads)
		return
	}
	at := clock.Now()
	byOwner := make(map[string][]*store.Call)
	var asked, rest []*store.Call
	for _, load := range loads {
		owners := m.previousOwners(r, load, at)
		for _, peer := range owners {
			byOwner[peer] = append(byOwner[peer], load)
		}
		if len(owners) > 0 {
			asked = append(asked, load)
		} else {
			rest = append(rest, load)
		}
	}
	if len(asked) > 0 {
		go m.peekOrLoad(ctx, byOwner, asked) // which peekTimeout bounds
	}
	m.startLoads(ctx, rest)
}

// previousOwners returns the recent owners of a key that can be reached, the latest first.
func (m *missPath) previousOwners(r *ring.Ring, load *store.Call, at int64) (owners []string) {
	if load.RefreshesAhead() {
		return nil // they have at best the value that this load is to replace
	}
	members := m.cluster.Peers().Others()
	for _, url := range r.PreviousOwners(m.Hash(load.Key()), peekedOwners, at) {
		if len(owners) < peekedOwners && !slices.Contains(owners, url) && slices.Contains(members, url) && m.cluster.Healthy(url) {
			owners = append(owners, url)
		}
	}
	return owners
}

// Step 5 is loader.start in load.go. The rest of this file serves several steps.

// refreshRing returns the current ring. A process that has left other members behind may first ask them for it, until Close at
// most.
func (m *missPath) refreshRing(ctx context.Context) *ring.Ring {
	if r := m.store.Ring(); r.Stage.ServesMemory() {
		return r
	}
	ctx, stop := m.untilClose(ctx)
	defer stop()
	return m.cluster.Refresh(ctx)
}

// untilClose returns a context that also ends at Close, for a caller that waits for something else than a call.
func (m *missPath) untilClose(ctx context.Context) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	forget := context.AfterFunc(m.open, cancel)
	return ctx, func() {
		forget()
		cancel()
	}
}

// forgetPeer notes that another process may be at a URL, which has other caches.
func (m *missPath) forgetPeer(url string) {
	m.unable.remove(url)
	m.cannotAskBack.remove(url)
}
