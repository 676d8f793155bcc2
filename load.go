package peercache

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/wire"
)

// Calls of the user's loader: how many run at once, and how long their results are kept.
// Which keys are loaded in this process is decided in engine.go.

// A loader calls the user's loader for some keys and returns a result for each, in the same
// order. All but batch loaders are called for one key at a time.
type loader func(ctx context.Context, keys []string) []loaded

// A loaded is the user's loader's result for one key.
type loaded struct {
	item item
	ttl  time.Duration
	err  error
}

// A call is one call of the loader, for one flight or, of a batch loader, for many. A queued
// call may still be split into several.
type call struct {
	ctx     context.Context // its values are the loader's; its end is ignored
	flights []*flight
	since   int64 // when it was queued
	nested  bool  // a loader waits for it

	engine   *engine     // set before the loader runs
	returned atomic.Bool // the loader has returned
	waited   atomic.Bool // the loader has waited for other keys
	placed   bool        // it counts against MaxLoads; guarded by the admission's mutex
}

// load runs the loader for flights, which it keeps. Callers that leave do not end it. At most
// MaxLoads calls run at once; the others are queued. Values that another process may still have
// in memory are asked for first.
func (e *engine) load(ctx context.Context, flights []*flight) {
	e.opts.Node.expectJoin()
	if flights = e.peekFirst(ctx, flights); len(flights) > 0 {
		e.admission.enter(&call{ctx: context.WithoutCancel(ctx), flights: flights})
	}
}

// overload ends a call that was rejected, or that was queued for too long.
func (e *engine) overload(c *call) {
	err := fmt.Errorf("%w: cache %s has reached MaxLoads (%d) and its queue is full or slow", ErrOverloaded, e.name, e.opts.MaxLoads)
	for _, f := range c.flights {
		f.shard.overloads.Add(1)
		e.store.end(f, outcome{err: err})
	}
}

// call calls the loader. At LoadTimeout its flights end, whether or not the loader respects its
// context. A later result is dropped, and the loader counts against MaxLoads until it returns.
func (e *engine) call(c *call) {
	defer e.admission.leave(c)
	c.engine = e
	ctx, cancel := context.WithTimeout(context.WithValue(c.ctx, callKey{}, c), e.opts.LoadTimeout)
	defer cancel()
	c.flights = slices.DeleteFunc(c.flights, func(f *flight) bool { return !e.store.begin(f, cancel) })
	if len(c.flights) == 0 {
		return // the cache was closed while they were queued
	}
	keys := make([]string, len(c.flights))
	for i, f := range c.flights {
		keys[i] = f.key
	}
	counters := &c.flights[0].shard.counters
	counters.loads.Add(int64(len(keys)))
	end := func(f *flight, out outcome) {
		failed := out.failure() != nil
		if failed {
			out.counter = &counters.loadErrors
		}
		if e.store.end(f, out) && !failed && !out.item.noStore {
			e.replicate(f.key)
		}
	}
	overdue := time.AfterFunc(e.opts.LoadTimeout, func() { // when ctx ends; context.AfterFunc costs five allocations
		err := fmt.Errorf("peercache: the load took longer than LoadTimeout (%v): %w", e.opts.LoadTimeout, context.DeadlineExceeded)
		for _, f := range c.flights {
			end(f, outcome{err: err, remembered: true})
		}
	})
	start := clock.Now()
	var outs []outcome // nil until the loader has returned
	defer func() {     // also when the loader panics or ends the goroutine
		e.loadTimer.add(time.Duration(clock.Now() - start))
		overdue.Stop()
		if outs != nil {
			for i, f := range c.flights {
				end(f, outs[i])
			}
			return
		}
		v := recover()
		if v == nil {
			v = errGoexit
		}
		err := e.panicked(v)
		for _, f := range c.flights {
			end(f, outcome{err: err})
		}
	}()
	results := make([]outcome, len(keys))
	if e.tracer != nil && ctx.Value(untracedKey{}) == nil {
		var endSpan func(error)
		ctx, endSpan = e.tracer.Start(ctx, Span{Operation: SpanLoad, Cache: e.name, Keys: keys})
		defer func() {
			err := firstFailure(slices.Values(outs))
			if outs == nil {
				err = errPanicked
			}
			endSpan(err)
		}()
	}
	for i, l := range e.loader(ctx, keys) {
		results[i] = e.loadOutcome(l, start) // which calls methods of the loader's errors
		if l.err != nil && !results[i].item.notFound && errors.Is(ctx.Err(), context.Canceled) {
			results[i].err = ErrClosed // it was closed, which ended the call for another key
		}
	}
	outs = results
}

// panicked returns the error of a loader that panicked. On a node the stack is also logged,
// because it does not travel to the peers that asked.
func (e *engine) panicked(v any) error {
	err := &PanicError{Value: v, Stack: debug.Stack()}
	if e.node != nil {
		e.node.log().Error("peercache: loader panicked", "cache", e.name, "panic", fmt.Sprint(v), "stack", string(err.Stack))
	}
	return err
}

// earlyShare is the last part of its TTL in which a hot item is reloaded. The origin then gets at most
// a ninth more loads.
const earlyShare = 10 // one tenth

// loadOutcome returns the outcome of a load that began at start, with how long it is kept.
func (e *engine) loadOutcome(l loaded, start int64) outcome {
	at := clock.Now()
	copyTTL := e.opts.CopyTTL
	if copyTTL < 0 {
		copyTTL = fallbackTTL
	}
	out := outcome{item: l.item, err: l.err, copyUntil: clock.After(at, copyTTL)}
	if l.err == ErrClosed { //nolint:errorlint // itself, of another cache: this one is open
		out.err = fmt.Errorf("peercache: the loader of cache %s used a closed cache: %w", e.name, ErrClosed)
	}
	if l.err != nil {
		out.item.notFound = errors.Is(l.err, ErrNotFound)
		if l.ttl == 0 {
			l.ttl = e.opts.NotFoundTTL
		}
		out.item.noStore = !out.item.notFound || l.ttl <= 0
		out.remembered = !out.item.notFound && !errors.Is(l.err, ErrOverloaded)
	} else {
		out.item.noStore = l.ttl < 0
	}
	ttl := e.jitteredTTL(l.ttl)
	out.item.expires = clock.After(at, ttl)
	if ahead := ttl / earlyShare; e.opts.StaleFor > 0 && l.err == nil && time.Duration(at-start) < ahead {
		out.item.ahead = uint32(min(ahead/retryUnit, math.MaxUint32))
	}
	return out
}

const (
	// queuePerLoad is how many keys may be queued for each call that may run. With loads of a
	// few milliseconds, a queue four deep is done within the time that a caller waits anyway; a
	// longer one only delays the refusal.
	queuePerLoad = 4

	// nestedPerLoad is the same for keys that loaders wait for (arbitrary: so many may each loader get
	// at once).
	nestedPerLoad = 64

	// queueTimeout is how long a key may be queued.
	queueTimeout = time.Second

	// standInTimeout is how long it may be queued at a stand-in. The first new process of a deploy loads
	// all keys that it is asked for, also those that others would load (arbitrary: in place of ten).
	standInTimeout = 10 * queueTimeout
)

// An admission controls which calls of a loader run, in the order in which they came, nested ones
// first. Bounded queues hold the next ones, and the rest is shed: callers get ErrOverloaded, here
// and on the peers that asked. No other node loads the key instead, because the origin would get
// the same load from there.
type admission struct {
	max      int         // calls at once whose loaders work
	batch    bool        // a call takes any number of keys, and queued calls are merged
	start    func(*call) // runs a call on a goroutine
	overload func(*call) // ends a call that is shed
	standsIn func() bool // the process also loads the keys of others; nil if it never does

	mu        sync.Mutex // guards the fields below
	working   int        // calls that have a place
	outermost int        // calls that have begun, and for which no loader waits
	resuming  []*resumption
	nested    callQueue // calls for which loaders wait
	queue     callQueue // all others
	armed     bool      // a timer will look at the heads of the queues
}

// A callQueue holds calls that wait for a place, the oldest first.
type callQueue struct {
	calls []*call
	keys  int // of all
}

func (q *callQueue) push(c *call) {
	c.since = clock.Now()
	q.calls = append(q.calls, c)
	q.keys += len(c.flights)
}

func (q *callQueue) pop() *call {
	c := q.calls[0]
	q.calls[0] = nil
	q.calls = q.calls[1:]
	q.keys -= len(c.flights)
	return c
}

// enter starts as much of a call as may run now, in parts that the loader can take. Each part
// must call leave at its end. The rest is queued, or shed if the queue has no room. An empty
// queue always has room, so that an idle node serves a GetMany of any length, as far as its
// loads start within queueTimeout. So does that of a stand-in, which gets the keys of a GetMany in
// several calls, one for each owner that cannot load.
func (a *admission) enter(c *call) {
	if rejected := a.place(c); len(rejected) > 0 {
		a.overload(&call{flights: rejected})
	}
}

// place starts and queues, and returns the flights that are shed.
func (a *admission) place(c *call) []*flight {
	queue, perLoad := &a.queue, queuePerLoad
	if c.nested = slices.ContainsFunc(c.flights, func(f *flight) bool { return len(f.within) > 0 }); c.nested {
		queue, perLoad = &a.nested, nestedPerLoad
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if !c.nested && a.outermost/(1+queuePerLoad) >= a.max {
		return c.flights // most of the calls wait for nested ones; without a limit any number could
	}
	for a.working < a.max {
		if a.batch || len(c.flights) == 1 {
			a.startLocked(c)
			return nil
		}
		a.startLocked(a.takeLocked(c))
	}
	var rejected []*flight
	room := max(perLoad*a.max-queue.keys, 0) // a long call may have exceeded it
	if queue.keys > 0 && len(c.flights) > room && !a.isStandIn() {
		if a.batch {
			room = 0 // all or nothing: it is one call
		}
		c.flights, rejected = c.flights[:room], c.flights[room:]
	}
	if len(c.flights) > 0 {
		queue.push(c)
		a.armLocked()
	}
	return rejected
}

// startLocked starts a call and gives it a place.
func (a *admission) startLocked(c *call) {
	c.placed = true
	a.working++
	if !c.nested {
		a.outermost++
	}
	a.start(c)
}

// takeLocked takes as many flights from a call as one call of the loader can serve.
func (a *admission) takeLocked(c *call) *call {
	n := 1
	if a.batch {
		n = len(c.flights)
	}
	part := &call{ctx: c.ctx, flights: c.flights[:n:n], nested: c.nested}
	c.flights = c.flights[n:]
	return part
}

// leave notes that the loader of a call has returned.
func (a *admission) leave(c *call) {
	a.mu.Lock()
	defer a.mu.Unlock()
	c.returned.Store(true)
	if !c.nested {
		a.outermost--
	}
	a.vacateLocked(c)
}

// vacateLocked takes the place of a call, if it has one, and gives it to the next.
func (a *admission) vacateLocked(c *call) {
	if !c.placed {
		return
	}
	c.placed = false
	a.working--
	for a.working < a.max {
		switch {
		case len(a.resuming) > 0:
			r := a.resuming[0]
			a.resuming = slices.Delete(a.resuming, 0, 1)
			a.resumeLocked(r.call)
			close(r.placed)
		case len(a.nested.calls) > 0: // not merged: see flightKind
			a.startLocked(a.nextLocked(&a.nested))
		case len(a.queue.calls) > 0:
			next := a.nextLocked(&a.queue)
			for a.batch && len(a.queue.calls) > 0 {
				next.flights = append(next.flights, a.queue.pop().flights...)
			}
			a.startLocked(next)
		default:
			return
		}
	}
}

// nextLocked takes a call from the head of a queue.
func (a *admission) nextLocked(q *callQueue) *call {
	next := a.takeLocked(q.calls[0])
	q.keys -= len(next.flights)
	if len(q.calls[0].flights) == 0 {
		q.pop()
	}
	return next
}

// armLocked starts a timer for when the head of a queue will have waited for too long. One
// timer is enough: the calls behind the head came later, and expire sets the timer again.
func (a *admission) armLocked() {
	if a.armed {
		return
	}
	first := int64(clock.Never)
	for _, q := range []*callQueue{&a.nested, &a.queue} {
		if len(q.calls) > 0 {
			first = min(first, q.calls[0].since)
		}
	}
	if first == clock.Never {
		return
	}
	a.armed = true
	time.AfterFunc(time.Duration(clock.After(first, a.timeout())-clock.Now()), a.expire)
}

// timeout returns how long a key may be queued now.
func (a *admission) timeout() time.Duration {
	if a.isStandIn() {
		return standInTimeout
	}
	return queueTimeout
}

// busy returns how many calls have a place, and how many keys are queued.
func (a *admission) busy() (running, queued int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.working, a.nested.keys + a.queue.keys
}

func (a *admission) isStandIn() bool { return a.standsIn != nil && a.standsIn() }

func (a *admission) expire() {
	var late []*call
	a.mu.Lock()
	a.armed = false
	for _, q := range []*callQueue{&a.nested, &a.queue} {
		for len(q.calls) > 0 && clock.After(q.calls[0].since, a.timeout()) <= clock.Now() {
			late = append(late, q.pop())
		}
	}
	a.armLocked()
	a.mu.Unlock()
	for _, c := range late {
		a.overload(c)
	}
}

// Nested loads: a loader gets other keys, of this cache or of others. Its context has the call, so
// that a Get finds it there.
//
// A call holds one of the MaxLoads places only while its loader works. While the loader waits for
// other keys, the next call gets the place. Otherwise calls would hold all places and wait for others
// that need one. Nested loads go before all others, and are not shed because of a long queue: a load
// that has begun should end.
//
// Each nested load knows the keys whose loads wait for it, also those of other processes. So a key
// that needs itself fails at once. Only if several callers start the loads of a cycle at the same
// time, these wait for each other until LoadTimeout. They hold no places.

const (
	// maxNested bounds how many loads wait for each other in a row. It ends a loader that needs new
	// keys forever (arbitrary: deeper than folders are).
	maxNested = 256

	// placePatience is how long a loader that has got its keys waits for a place. Then it goes on
	// without one: others may hold all places and wait for a lock that it holds, or for its connection
	// to the database. Many loaders may have waited for the same key, and most get their places within
	// this time (arbitrary).
	placePatience = 100 * time.Millisecond
)

// A callKey is the key of a loader's call in its context.
type callKey struct{}

// callOf returns the call whose loader has this context, or one made from it. It returns nil if
// there is none, or if the loader has returned.
func callOf(ctx context.Context) *call {
	if c, _ := ctx.Value(callKey{}).(*call); c != nil && !c.returned.Load() {
		return c
	}
	return nil
}

// within returns the loads that wait for a load that c's loader starts, as wire.Get has them. It
// returns nil if c is nil.
func (c *call) within() []uint64 {
	if c == nil {
		return nil
	}
	var last uint64
	if len(c.flights) == 1 {
		last = c.engine.identify(c.flights[0].key)
	}
	return append(slices.Clip(c.flights[0].within), last)
}

// newIdentity returns the seed for identify. It differs between caches that may load from each other
// though they have the same name: those of two clusters, and those without a node.
func newIdentity(name string, n *Node) uint64 {
	if n == nil {
		return rand.Uint64()
	}
	return consistenthash.Seed(n.opts.Cluster + "/" + name)
}

// identify returns a number for a key of this cache, the same in all processes of the cluster.
func (e *engine) identify(key string) uint64 { return consistenthash.Hash(e.identity, key) }

// checkNested returns an error for a key whose load would wait for itself, or for too many others.
func (e *engine) checkNested(within []uint64, key string) error {
	switch {
	case len(within) == 0:
		return nil
	case len(within) >= maxNested: // first, because a peer may send any number
		return fmt.Errorf("peercache: %d loads wait for each other, the last one for key %s of cache %s", len(within), wire.Quote(key), e.name)
	case slices.Contains(within, e.identify(key)):
		return fmt.Errorf("peercache: the loader of cache %s needs the value of key %s to load that key", e.name, wire.Quote(key))
	}
	return nil
}

// A resumption is a loader that has got its keys and waits for a place.
type resumption struct {
	call   *call
	placed chan struct{} // closed when it has one
}

// lendPlace gives the place of a call to the next one, because its loader waits for other keys. It
// does nothing if c is nil.
func (c *call) lendPlace() {
	if c == nil {
		return
	}
	if c.engine.batch && !c.waited.Swap(true) {
		c.releaseFollowers()
	}
	a := &c.engine.admission
	a.mu.Lock()
	defer a.mu.Unlock()
	a.vacateLocked(c)
}

// takePlace undoes lendPlace, also if other goroutines of the loader still wait. It waits for a
// place until placePatience has passed or ctx ends.
func (c *call) takePlace(ctx context.Context) {
	if c == nil {
		return
	}
	a := &c.engine.admission
	a.mu.Lock()
	if c.placed || c.returned.Load() || a.working < a.max {
		a.resumeLocked(c)
		a.mu.Unlock()
		return
	}
	r := &resumption{c, make(chan struct{})}
	a.resuming = append(a.resuming, r)
	a.mu.Unlock()
	patience := time.NewTimer(placePatience)
	defer patience.Stop()
	select {
	case <-r.placed:
		return
	case <-patience.C:
	case <-ctx.Done():
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if i := slices.Index(a.resuming, r); i >= 0 {
		a.resuming = slices.Delete(a.resuming, i, i+1)
		a.resumeLocked(c) // there may be more than max now
	}
}

// resumeLocked gives a call its place again, unless its loader has returned or has one.
func (a *admission) resumeLocked(c *call) {
	if !c.placed && !c.returned.Load() {
		c.placed = true
		a.working++
	}
}
