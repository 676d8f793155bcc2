package peercache

import (
	"context"
	"errors"
	"fmt"
	"math"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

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
	ctx     context.Context // has the values for the loader; once that runs, it is the loader's
	flights []*flight
	foreign bool // some flights are of other callers than that of ctx: the loader gets none of its values
	apart   bool // also a batch loader gets its keys one by one
	nested  bool // a loader waits for it

	// Guarded by the admission's mutex.
	standing standing
	queuedAt int64 // when it was queued
	since    int64 // when it began to wait for its next turn

	engine   *engine     // set before the loader runs
	overdue  bool        // guarded by the keyLimit's mutex
	returned atomic.Bool // the loader has returned
	waited   atomic.Bool // the loader has waited for other keys
}

// takeOne moves the first flight to a call of its own.
func (c *call) takeOne() *call {
	part := &call{ctx: c.ctx, flights: c.flights[:1:1], foreign: c.foreign, apart: c.apart, nested: c.nested}
	c.flights = c.flights[1:]
	return part
}

// load runs the loader for flights, which it keeps. Callers that leave do not end it. At most
// MaxLoads calls run at once; the others are queued. Values that another process may still have
// in memory are asked for first.
func (e *engine) load(ctx context.Context, flights []*flight) {
	e.opts.Node.expectJoin()
	if flights = e.peekFirst(ctx, flights); len(flights) > 0 {
		e.admit(&call{ctx: context.WithoutCancel(ctx), flights: flights})
	}
}

// admit passes a call through the limits: that of each key, then that of the cache. It does nothing if c is nil.
func (e *engine) admit(c *call) {
	if c == nil {
		return
	}
	suspects, hung := e.keyLimit.enter(c, e.batch)
	e.refuseHung(hung)
	if len(suspects) > 0 {
		e.admission.enter(&call{ctx: c.ctx, flights: suspects, foreign: c.foreign, apart: true})
	}
	if len(c.flights) > 0 {
		e.admission.enter(c)
	}
}

// refuseHung ends flights whose keys have as many overdue loads as a key may have.
func (e *engine) refuseHung(flights []*flight) {
	if len(flights) > 0 {
		e.refuse(flights, fmt.Errorf("peercache: %d loads of the key still run after LoadTimeout (%v): the loader of cache %s must return when its context ends: %w",
			loadsPerKey, e.opts.LoadTimeout, e.name, context.DeadlineExceeded))
	}
}

// overload ends a call that was rejected, or that was queued for too long.
func (e *engine) overload(c *call) {
	next := e.keyLimit.leave(c)
	e.refuse(c.flights, fmt.Errorf("%w: cache %s has reached MaxLoads (%d) and its queue is full or slow", ErrOverloaded, e.name, e.opts.MaxLoads))
	e.admit(next)
}

func (e *engine) refuse(flights []*flight, err error) {
	for _, f := range flights {
		e.store.end(f, outcome{err: err, counter: &f.shard.overloads})
	}
}

// call calls the loader. At LoadTimeout its flights end, whether or not the loader respects its
// context. A later result is dropped, and the loader counts against MaxLoads until it returns.
func (e *engine) call(c *call) {
	defer func() {
		next := e.keyLimit.leave(c)
		e.admission.leave(c)
		e.admit(next)
	}()
	if c.foreign {
		c.ctx = e.traceOnly(c.ctx)
	}
	ctx, cancel := context.WithTimeout(context.WithValue(c.ctx, callKey{}, c), e.opts.LoadTimeout)
	defer cancel()
	c.engine, c.ctx = e, ctx
	if slices.ContainsFunc(c.flights, func(f *flight) bool { return !e.store.begin(f, cancel) }) {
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
		if e.store.end(f, out) && !failed {
			e.replicate(f.key, f.replaces)
		}
	}
	overdue := time.AfterFunc(e.opts.LoadTimeout, func() { // when ctx ends; context.AfterFunc costs five allocations
		err := fmt.Errorf("peercache: the load took longer than LoadTimeout (%v): %w", e.opts.LoadTimeout, context.DeadlineExceeded)
		e.refuseHung(e.keyLimit.expire(c)) // first: the callers may try again at once
		for _, f := range c.flights {
			end(f, outcome{err: err, errorSize: e.errorSize(err)})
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
		if !out.item.notFound && !errors.Is(l.err, ErrOverloaded) {
			out.errorSize = e.errorSize(out.err)
		}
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

// errorOverhead is the memory of an error beside its text: that of two wrappers (arbitrary).
const errorOverhead = 64

// errorSize returns what an error is charged while it is remembered, 0 if errors are not.
func (e *engine) errorSize(err error) uint32 {
	if e.opts.ErrorTTL <= 0 {
		return 0
	}
	return uint32(min(len(fmt.Sprint(err)), wire.MaxValue)) + errorOverhead
}
