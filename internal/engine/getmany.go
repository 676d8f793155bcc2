package engine

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/wire"
)

// A manyGet is one call of GetMany. It takes the steps of miss.go for all its keys together: their misses are fetched with one
// request for each owner and loaded together, and each key shares its call with other callers.
type manyGet struct {
	path  *missPath
	found func(key string, v store.Value)

	seen     map[string]struct{}
	ready    []keyResult   // of the keys that are no plain hits, and need no call
	awaited  []awaitedCall // of the other keys
	newCalls newCalls      // those of awaited that this caller has to run

	failed       map[string]error // nil while no key has failed
	firstFailure error            // of a call or of the owner's loader, for the span

	undecodable []string // keys that have to be loaded here
	decodeErr   error    // of one of them
	mayReload   bool     // further undecodable keys are loaded here too
}

// A keyResult is the result of a key.
type keyResult struct {
	key string
	store.Result
}

// getMany is get for many keys, and calls found for each key that has a value. It returns an error for each key that has failed, in
// the order of the keys.
func (m *missPath) getMany(ctx context.Context, keys []string, found func(key string, v store.Value)) []error {
	g, _ := m.spareManyGets.Get().(*manyGet)
	if g == nil {
		g = &manyGet{seen: make(map[string]struct{}, len(keys))}
	}
	g.path, g.found, g.mayReload = m, found, true
	g.getAll(ctx, keys)
	for reloads := 1; len(g.undecodable) > 0; reloads++ {
		results := m.loadUndecodable(ctx, g.undecodable, g.decodeErr)
		g.undecodable, g.mayReload = nil, reloads < maxReloads
		for key, r := range results {
			g.deliver(ctx, key, &r)
		}
	}
	errs := g.errorsInOrderOf(keys)
	if len(keys) <= wire.MaxKeys {
		g.reset()
		m.spareManyGets.Put(g)
	}
	return errs
}

// getAll delivers the result of each key.
func (g *manyGet) getAll(ctx context.Context, keys []string) {
	m := g.path
	w := m.newWaiter(ctx, true)
	m.waitForFence(ctx)
	var reloads newCalls
	for _, key := range keys {
		before := len(g.seen)
		if g.seen[key] = struct{}{}; len(g.seen) > before {
			g.findOrJoin(ctx, key, &w.how, &reloads)
		}
	}
	m.addEarlyReloads(keys, &g.newCalls, &reloads)
	m.runReloads(ctx, &reloads)
	callCtx := ctx
	if len(g.awaited) > 0 && m.tracer != nil {
		var endSpan func(error)
		callCtx, endSpan = g.startSpan(ctx)
		defer func() { endSpan(g.firstFailure) }()
	}
	m.run(callCtx, &g.newCalls)
	for i := range g.ready { // only now: to decode a value takes time, and may run the user's code
		g.deliver(ctx, g.ready[i].key, &g.ready[i].Result)
	}
	w.awaitEach(callCtx, g.awaited, func(key string, r *store.Result) {
		if m.fence.HasDoubts() {
			m.serveMemoryIfFailed(key, r)
		}
		m.countClusterMiss(r)
		g.deliver(ctx, key, r)
	})
}

// findOrJoin takes a key from memory, or joins its call.
func (g *manyGet) findOrJoin(ctx context.Context, key string, how *store.How, reloads *newCalls) {
	m := g.path
	switch bytes, decoded, finding := m.store.Find(key); finding {
	case store.Hit:
		g.found(key, store.Value{Bytes: bytes, Decoded: decoded})
		return
	case store.NeedsCheck:
		if e, ok := m.checkMemory(key, reloads); ok {
			g.ready = append(g.ready, keyResult{key, store.Result{Entry: e}})
			return
		}
	}
	c, owner, isNew, err := m.join(ctx, key, *how)
	if err != nil {
		g.ready = append(g.ready, keyResult{key, store.Result{Err: err}})
		return
	}
	if g.awaited = append(g.awaited, awaitedCall{key, c, isNew}); isNew {
		g.newCalls.add(c, owner)
	}
}

func (g *manyGet) startSpan(ctx context.Context) (context.Context, func(error)) {
	started := make([]*store.Call, 0, len(g.awaited))
	var joined []*store.Call
	for _, a := range g.awaited {
		if a.isNew {
			started = append(started, a.call)
		} else {
			joined = append(joined, a.call)
		}
	}
	return g.path.tracer.startGet(ctx, started, joined)
}

// deliver gives the caller the value of a key, or notes why it has none.
func (g *manyGet) deliver(ctx context.Context, key string, r *store.Result) {
	m := g.path
	m.noteInput(ctx, r)
	if r.ErrForCaller() != nil {
		if g.firstFailure == nil {
			g.firstFailure = r.Failure()
		}
		g.fail(key, r)
		return
	}
	switch v, err := m.store.Value(key, &r.Entry); {
	case err == nil:
		g.found(key, v)
	case g.mayReload:
		g.undecodable, g.decodeErr = append(g.undecodable, key), err
	default:
		g.fail(key, &store.Result{Err: err})
	}
}

// fail notes what GetMany reports of a key without a value: an error that names the key and the process, or nothing if the key was
// just not found.
func (g *manyGet) fail(key string, r *store.Result) {
	m, err := g.path, r.ErrForCaller()
	if r.Entry.IsNotFound() && !m.cfg.Errors.IsListed(err) {
		return
	}
	if r.Entry.IsNotFound() || r.Peer == "" { // otherwise the error names both already
		err = m.cfg.Errors.Peer(cmp.Or(r.Peer, m.store.Ring().URL), strings.Clone(key), err)
	}
	if g.failed == nil {
		g.failed = make(map[string]error)
	}
	g.failed[key] = err
}

func (g *manyGet) errorsInOrderOf(keys []string) (errs []error) {
	for i := 0; len(g.failed) > 0; i++ {
		if err := g.failed[keys[i]]; err != nil {
			errs = append(errs, err)
			delete(g.failed, keys[i])
		}
	}
	return errs
}

// reset prepares the map and the slices for a later call. The slice of the loads is not among them, because the queue for the loader may
// have kept that.
func (g *manyGet) reset() {
	clear(g.seen)
	*g = manyGet{seen: g.seen, ready: emptied(g.ready), awaited: emptied(g.awaited), newCalls: newCalls{fetches: emptied(g.newCalls.fetches)}}
}

// emptied returns s without elements, and lets go of what these refer to.
func emptied[E any](s []E) []E { return slices.Delete(s, 0, len(s)) }
