package engine

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"slices"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/wire"
)

const (
	// maxNested bounds how many loads wait for each other in a row. It ends a loader that needs new
	// keys forever (arbitrary: deeper than folders are).
	maxNested = 256

	// earlyShare is the last part of its TTL in which a hot item is reloaded. The origin then gets at most
	// a ninth more loads.
	earlyShare = 10 // one tenth

	// errorOverhead is the memory of an error beside its text: that of two wrappers (arbitrary).
	errorOverhead = 64
)

// A loader calls the user's function for loads, and decides how long its results are kept.
type loader struct {
	cfg       *Config
	store     *store
	tracer    *tracer // nil if nothing is traced
	keyLimit  keyLimit
	admission admission
	timer     timer

	// In a cache on a node, otherwise nil.
	replicator *replicator
	logger     *slog.Logger
}

func newLoader(cfg *Config, s *store, t *tracer) *loader {
	l := &loader{cfg: cfg, store: s, tracer: t}
	l.admission = admission{
		max: cfg.MaxLoads, keys: 1, longest: cfg.LoadTimeout,
		start:    func(c *call) { go l.run(c) },
		overload: l.overload,
		standsIn: func() bool { return l.replicator != nil && l.replicator.standsIn() },
	}
	if cfg.Batch {
		l.admission.keys = cfg.MaxBatch
	}
	return l
}

// join joins the load of a key, or adds a new one to begun. own says that this process
// is in the key's preference list in the ring of this version, and keeps the value for its
// full TTL.
func (l *loader) join(key string, version uint32, own bool, begun *started) (*flight, error) {
	f, isNew, err := l.store.flights.join(loadFlight, key, version, own, begun.joiner(l.cfg))
	if isNew {
		begun.addLoad(f)
	}
	return f, err
}

// joinEarly is called for each request of an entry in the last tenth of its TTL. It reports whether it has added a
// load to begun (refresh-ahead).
func (l *loader) joinEarly(key string, at int64, begun *started) bool {
	f := l.store.flights.early(key, at)
	if f != nil {
		begun.loads = append(begun.loads, f)
	}
	return f != nil
}

// checkNested returns an error for a key whose load would wait for itself, or for too many others.
func (l *loader) checkNested(within []uint64, key string) error {
	switch {
	case len(within) == 0:
		return nil
	case len(within) >= maxNested: // first, because a peer may send any number
		return fmt.Errorf("peercache: %d loads wait for each other, the last one for key %s of cache %s", len(within), wire.Quote(key), l.cfg.Name)
	case slices.Contains(within, l.identify(key)):
		return fmt.Errorf("peercache: the loader of cache %s needs the value of key %s to load that key", l.cfg.Name, wire.Quote(key))
	}
	return nil
}

// identify returns a number for a key of this cache, the same in all processes of the cluster.
func (l *loader) identify(key string) uint64 { return consistenthash.Hash(l.cfg.Identity, key) }

// start runs new loads, whose slice it keeps, and does not wait. They get the values of ctx, but not its end.
func (l *loader) start(ctx context.Context, loads []*flight) {
	if len(loads) > 0 {
		l.admit(&call{ctx: context.WithoutCancel(ctx), flights: loads})
	}
}

// admit passes a call through the limits: that of each key, then that of the cache. It does nothing if c is nil.
func (l *loader) admit(c *call) {
	if c == nil {
		return
	}
	suspects, hung := l.keyLimit.enter(c, l.cfg.Batch)
	l.refuseHung(hung)
	if len(suspects) > 0 {
		l.admission.enter(&call{ctx: c.ctx, flights: suspects, foreign: c.foreign, apart: true})
	}
	if len(c.flights) > 0 {
		l.admission.enter(c)
	}
}

// refuseHung ends flights whose keys have as many overdue loads as a key may have.
func (l *loader) refuseHung(flights []*flight) {
	if len(flights) > 0 {
		l.refuse(flights, fmt.Errorf("peercache: %d loads of the key still run after LoadTimeout (%v): the loader of cache %s must return when its context ends: %w",
			loadsPerKey, l.cfg.LoadTimeout, l.cfg.Name, context.DeadlineExceeded))
	}
}

// overload ends a call that was rejected, or that was queued for too long.
func (l *loader) overload(c *call) {
	next := l.keyLimit.leave(c)
	l.refuse(c.flights, fmt.Errorf("%w: cache %s has reached MaxLoads (%d) and its queue is full or slow", ErrOverloaded, l.cfg.Name, l.cfg.MaxLoads))
	l.admit(next)
}

func (l *loader) refuse(flights []*flight, err error) {
	for _, f := range flights {
		l.store.flights.end(f, outcome{err: err, counter: &f.shard.overloads})
	}
}

// run calls the user's function. At LoadTimeout the flights end, whether or not it respects its
// context. A later result is dropped, and the call counts against MaxLoads until it returns.
//
// The goroutine is new, and to grow its stack would double the time of a quick load. So the functions with large frames
// have returned before the items are stored, and outcomes are passed by pointer.
func (l *loader) run(c *call) {
	defer l.leave(c)
	if c.foreign {
		c.ctx = l.tracer.only(c.ctx)
	}
	ctx, cancel := context.WithTimeout(context.WithValue(c.ctx, callKey{}, c), l.cfg.LoadTimeout)
	defer cancel()
	c.loader, c.ctx = l, ctx
	keys, ok := l.begin(c, cancel)
	if !ok {
		return // the cache was closed while they were queued
	}
	overdue := time.AfterFunc(l.cfg.LoadTimeout, func() { l.expire(c) }) // context.AfterFunc costs five allocations
	start := clock.Now()
	var outs []outcome // nil until the function has returned
	defer func() {     // also when it panics or ends the goroutine
		l.timer.add(time.Duration(clock.Now() - start))
		overdue.Stop()
		if outs == nil {
			outs = l.panicked(recover(), len(keys))
		}
		for i, f := range c.flights {
			l.end(c, f, &outs[i])
		}
	}()
	outs = l.load(c, keys, start)
}

// begin tells the flights of a call that it begins, and returns their keys. It returns false if they have ended.
func (l *loader) begin(c *call, cancel func()) ([]string, bool) {
	c.changed = l.cfg.OriginLag > 0 && l.replicator != nil && !l.replicator.ring().Stage.ServesMemory() // which gets no invalidations
	keys := make([]string, len(c.flights))
	for i, f := range c.flights {
		if keys[i] = f.key; !f.begin(cancel) {
			return nil, false
		}
		c.changed = l.store.entries.changes.limitLoad(f) || c.changed
	}
	c.flights[0].shard.loads.Add(int64(len(keys)))
	return keys, true
}

// load returns the outcomes of the user's function, which is called at start.
func (l *loader) load(c *call, keys []string, start int64) (outs []outcome) {
	ctx := c.ctx
	if l.tracer != nil {
		var endSpan func([]outcome)
		ctx, endSpan = l.tracer.startLoad(ctx, keys)
		defer func() { endSpan(outs) }()
	}
	results := make([]outcome, len(keys))
	for i, loaded := range l.cfg.Load(ctx, keys) {
		results[i] = l.outcomeOf(loaded, start) // which calls methods of the user's errors
		c.ingredients.limit(c.flights[i], &results[i].item)
	}
	return results
}

// leave frees the place of a call, and its keys.
func (l *loader) leave(c *call) {
	next := l.keyLimit.leave(c)
	l.admission.leave(c)
	l.admit(next)
}

// expire ends the flights of a call at LoadTimeout.
func (l *loader) expire(c *call) {
	l.refuseHung(l.keyLimit.expire(c)) // first: the callers may try again at once
	err := fmt.Errorf("peercache: the load took longer than LoadTimeout (%v): %w", l.cfg.LoadTimeout, context.DeadlineExceeded)
	for _, f := range c.flights {
		l.end(c, f, &outcome{err: err, errorSize: l.errorSize(err)})
	}
}

// end ends a flight of a call, and tells the key's other holders of its result.
func (l *loader) end(c *call, f *flight, out *outcome) {
	failed := out.failure() != nil
	if failed {
		out.counter = &c.flights[0].shard.loadErrors // beside its loads
	}
	f.shard.mu.Lock()
	if l.store.flights.endLocked(f, out) && !failed && !f.verifies && l.replicator != nil {
		l.replicator.replicate(f.key, f.replaces)
	}
}

// panicked returns the outcomes for n keys of a function that has panicked with v, or has ended its goroutine if v is
// nil. On a node the stack is also logged, because it does not travel to the peers that asked.
func (l *loader) panicked(v any, n int) []outcome {
	if v == nil {
		v = errGoexit
	}
	stack := debug.Stack()
	if l.logger != nil {
		l.logger.Error("peercache: loader panicked", "cache", l.cfg.Name, "panic", fmt.Sprint(v), "stack", string(stack))
	}
	return slices.Repeat([]outcome{{err: l.cfg.Errors.Panic(v, stack)}}, n)
}

// outcomeOf returns the outcome of a load that began at start, with how long it is kept.
func (l *loader) outcomeOf(loaded Loaded, start int64) outcome {
	at := clock.Now()
	out := outcome{err: loaded.Err, copyUntil: clock.After(at, l.cfg.fallbackTTL())}
	switch {
	case loaded.Err == nil:
		ttl := l.cfg.jitteredTTL(loaded.TTL)
		out.item = l.store.entries.itemOf(loaded.Value, clock.After(at, ttl))
		out.item.noStore = loaded.TTL < 0
		if lead := ttl / earlyShare; l.cfg.StaleFor > 0 && time.Duration(at-start) < lead {
			out.item.lead = lead.Truncate(leadUnit)
		}
	case errors.Is(loaded.Err, ErrNotFound):
		if loaded.TTL == 0 {
			loaded.TTL = l.cfg.NotFoundTTL
		}
		out.item = item{notFound: true, noStore: loaded.TTL <= 0, expires: clock.After(at, l.cfg.jitteredTTL(loaded.TTL))}
		if !out.item.noStore && loaded.Err != ErrNotFound { //nolint:errorlint // itself
			out.item = notFoundOf(loaded.Err, sizeOfError(loaded.Err), l.describe(loaded.Err), out.item.expires)
		}
	case !errors.Is(loaded.Err, ErrOverloaded):
		if loaded.Err == ErrClosed { //nolint:errorlint // itself, of another cache: this one is open
			out.err = fmt.Errorf("peercache: the loader of cache %s used a closed cache: %w", l.cfg.Name, ErrClosed)
		}
		out.errorSize = l.errorSize(out.err)
	}
	return out
}

// errorSize returns what an error is charged while it is remembered, 0 if errors are not.
func (l *loader) errorSize(err error) uint32 {
	if l.cfg.ErrorTTL <= 0 {
		return 0
	}
	return sizeOfError(err)
}

func sizeOfError(err error) uint32 {
	return uint32(min(len(fmt.Sprint(err)), wire.MaxValue)) + errorOverhead
}

// describe returns an error as it travels, "" in a cache without a node.
func (l *loader) describe(err error) string {
	if l.replicator == nil {
		return ""
	}
	return l.cfg.Errors.Describe(err)
}
