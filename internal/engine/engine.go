package engine

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"strings"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/wire"
)

// An Engine is the path of a Get that is no plain hit: a closer look at memory, then the key's flight. That is a
// fetch if another process owns the key, and otherwise a load.
type Engine struct {
	cfg     *Config
	store   *store
	loader  *loader
	fetcher *fetcher // nil in a cache without a node
	tracer  *tracer  // nil if nothing is traced
}

// Get returns the value of a key for which [Entries.Find] had none.
//
// Hundreds of callers may wait here, and the processor's cache cannot hold all their stacks. So the
// functions on the path of a fetch pass items by pointer, and leave rare cases to others.
func (e *Engine) Get(ctx context.Context, key string, seen Sight) (Value, error) {
	var it item
	var err error
	if (seen == Doubt || e.fetcher.isFenced()) && e.getHeld(ctx, key, seen, &it) {
		err = it.err()
	} else if e.store.entries.isCutOff() && ctx.Err() == nil {
		out := outcome{}
		out.err = e.getShared(ctx, key, &out.item)
		out = e.orHeld(key, out)
		it, err = out.item, out.error()
	} else {
		err = e.getShared(ctx, key, &it)
	}
	if e.cfg.OriginLag > 0 && failureUnless(it.notFound, err) == nil {
		callOf(ctx).note(&it)
	}
	switch {
	case err != nil:
		return Value{}, err
	case it.decoded == nil:
		return Value{Bytes: it.bytes, Decoded: it.value}, nil
	}
	return e.decode(ctx, key, &it)
}

// orHeld returns the outcome of a key's flight in a process that is cut off. If the flight has failed, or the caller's
// deadline has passed, it returns the item in memory instead. The process may be the only survivor, and the loads that
// its doubt causes must not turn into an outage.
func (e *Engine) orHeld(key string, out outcome) outcome {
	if err := out.failure(); err != nil && !errors.Is(err, context.Canceled) {
		if it, ok := e.store.entries.reprieve(key, errors.Is(err, context.DeadlineExceeded)); ok {
			return outcome{item: it}
		}
	}
	return out
}

// getHeld sets dst to the item that memory has, at once or when the fence is down. It reports whether
// there is one.
func (e *Engine) getHeld(ctx context.Context, key string, seen Sight, dst *item) (ok bool) {
	if seen == Doubt {
		var reloads started
		if *dst, ok = e.judge(key, &reloads); ok {
			e.runReloads(ctx, &reloads)
			return true
		}
	}
	if e.fetcher.waitForFence(ctx) {
		*dst, ok = e.store.entries.fresh(key)
	}
	return ok
}

// judge returns the item of a key if it may be served, and counts the Get. If the
// item is stale, a flight to reload it is added to reloads, unless one is running or the
// last one failed a moment ago. An item that is about to expire may get one too.
func (e *Engine) judge(key string, reloads *started) (item, bool) {
	m, at := e.store.entries, clock.Now()
	it, stale, ok := m.lookAt(key, at)
	if !ok || e.fetcher.isClient() {
		m.gets.miss()
		return item{}, false
	}
	m.gets.hit(it.copied)
	if stale {
		e.store.shards.of(key).staleHits.Add(1)
	}
	switch {
	case it.renewAt() > at:
	case stale:
		_, _ = e.join(context.Background(), key, reloads) // no caller waits for it
	case e.fetcher.isOwner(key): // only the owner, so that there is one load in the cluster
		e.loader.joinEarly(key, at, reloads)
	}
	return it, true
}

// runReloads runs flights that no caller waits for. They get none of the values of ctx but the trace: the
// request that has found the old value is over, and its tenant or token is not that of later readers.
func (e *Engine) runReloads(ctx context.Context, reloads *started) {
	if !reloads.isEmpty() {
		e.run(e.tracer.only(ctx), reloads)
	}
}

// getShared joins the flight of a key, runs it if it is new, waits for it, and sets dst to its item.
func (e *Engine) getShared(ctx context.Context, key string, dst *item) (err error) {
	begun := started{waits: true}
	f, err := e.join(ctx, key, &begun)
	if err != nil {
		return err
	}
	if e.tracer != nil {
		var end func(error)
		ctx, end = e.tracer.startGet(ctx, map[string]*flight{f.key: f}, &begun)
		defer func() { end(failureUnless(dst.notFound, err)) }()
	}
	e.run(ctx, &begun)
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
	*dst, err = f.outcome.item, f.outcome.error()
	if f == begun.fetch.flight {
		e.store.flights.release(f)
	}
	return err
}

// join joins the flight of a key, or adds a new one to begun: a load if this process owns
// the key, otherwise a fetch. If memory has the item by now, the flight has ended with it.
func (e *Engine) join(ctx context.Context, key string, begun *started) (*flight, error) {
	if err := wire.CheckKey(key); err != nil {
		return nil, err
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	begun.caller = callOf(ctx)
	begun.within = begun.caller.within()
	if err := e.loader.checkNested(begun.within, key); err != nil {
		return nil, err
	}
	if e.fetcher == nil {
		return e.loader.join(key, 0, true, begun)
	}
	return e.fetcher.join(ctx, key, begun)
}

// run runs new flights and does not wait. They get the values of ctx, but not its end.
func (e *Engine) run(ctx context.Context, begun *started) {
	if e.fetcher == nil {
		e.loader.start(ctx, begun.loads)
		return
	}
	e.fetcher.run(ctx, begun)
}

// GetMany is Get for many keys. Their misses are fetched with one request for each owner
// and loaded together, and each key shares its flight with other callers. It calls found for each key that has a value,
// and returns an error for each that has failed, in the order of the keys.
func (e *Engine) GetMany(ctx context.Context, keys []string, found func(key string, v Value)) (errs []error) {
	outs, failed := e.getAll(ctx, keys, found), make(map[string]error)
	for reloads := 0; len(outs) > 0; reloads++ {
		var undecoded []string
		var cause error
		for key, out := range outs {
			err := out.failure()
			if e.cfg.OriginLag > 0 && err == nil {
				callOf(ctx).note(&out.item)
			}
			if err == nil && !out.item.notFound {
				var v Value
				if v, err = e.store.decode(key, &out.item); err == nil {
					found(key, v)
				} else if e.mayReload(reloads) {
					undecoded, cause = append(undecoded, key), err
					continue
				}
				out.peer = ""
			}
			switch {
			case out.item.notFound && e.cfg.Errors.IsListed(out.error()):
				failed[key] = e.cfg.Errors.Peer(cmp.Or(out.peer, e.fetcher.self()), strings.Clone(key), out.error())
			case err != nil && out.peer == "":
				failed[key] = e.cfg.Errors.Peer(e.fetcher.self(), strings.Clone(key), err)
			case err != nil:
				failed[key] = err
			}
		}
		outs = e.loadHere(ctx, undecoded, cause)
	}
	for i := 0; len(failed) > 0; i++ {
		if err := failed[keys[i]]; err != nil {
			errs = append(errs, err)
			delete(failed, keys[i])
		}
	}
	return errs
}

// getAll calls found for the plain hits, and returns the outcomes of all other keys.
func (e *Engine) getAll(ctx context.Context, keys []string, found func(key string, v Value)) map[string]outcome {
	seen, outs := make(map[string]struct{}, len(keys)), make(map[string]outcome)
	flights := make(map[string]*flight)
	begun, reloads := started{many: true}, started{}
	e.fetcher.waitForFence(ctx)
	for _, key := range keys {
		if _, again := seen[key]; again {
			continue
		}
		seen[key] = struct{}{}
		switch bytes, decoded, sight := e.store.entries.Find(key); sight {
		case Hit:
			found(key, Value{Bytes: bytes, Decoded: decoded})
			continue
		case Doubt:
			if it, ok := e.judge(key, &reloads); ok {
				outs[key] = outcome{item: it}
				continue
			}
		}
		if f, err := e.join(ctx, key, &begun); err != nil {
			outs[key] = outcome{err: err}
		} else {
			flights[key] = f
		}
	}
	e.runReloads(ctx, &reloads)
	if len(flights) > 0 && e.tracer != nil {
		var end func(error)
		ctx, end = e.tracer.startGet(ctx, flights, &begun)
		defer func() { end(firstFailure(maps.Values(outs))) }()
	}
	e.run(ctx, &begun)
	awaitAll(ctx, flights, outs)
	if e.store.entries.isCutOff() {
		for key := range flights {
			outs[key] = e.orHeld(key, outs[key])
		}
	}
	return outs
}

// awaitAll adds the outcomes of flights to outs.
func awaitAll(ctx context.Context, flights map[string]*flight, outs map[string]outcome) {
	if len(flights) == 0 {
		return
	}
	caller := callOf(ctx)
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
}

// decode returns the value of an item, or of a load in this process if the item cannot be decoded.
func (e *Engine) decode(ctx context.Context, key string, it *item) (Value, error) {
	v, err := e.store.decode(key, it)
	for reloads := 0; err != nil && e.mayReload(reloads); reloads++ {
		out := e.loadHere(ctx, []string{key}, err)[key]
		if err := out.error(); err != nil {
			return Value{}, err
		}
		v, err = e.store.decode(key, &out.item)
	}
	return v, err
}

// mayReload reports whether values that cannot be decoded are loaded here, after so many attempts: another
// process may have encoded them differently. There are two attempts, because the first may join a
// load that ends with an entry from a previous owner's memory.
func (e *Engine) mayReload(attempts int) bool { return e.fetcher != nil && attempts < 2 }

// loadHere runs the loader in this process for keys whose values from another process cannot
// be decoded here. Only a Codec of the user's can cause that: values of other types are kept apart. It
// does not ask other processes again, because they have the same bytes.
func (e *Engine) loadHere(ctx context.Context, keys []string, cause error) map[string]outcome {
	if len(keys) == 0 {
		return nil
	}
	e.fetcher.warnOfCodec(cause)
	outs := make(map[string]outcome, len(keys))
	flights := make(map[string]*flight)
	begun := started{within: callOf(ctx).within(), many: true}
	r := e.fetcher.ring()
	for _, key := range keys {
		own := r.Stage.KeepsFullTTL() && r.IsSelf(r.Owner(e.fetcher.Hash(key)))
		if f, err := e.fetcher.joinFallback(key, r.Version, own, &begun); err != nil {
			outs[key] = outcome{err: err}
		} else {
			flights[key] = f
		}
	}
	e.loader.start(ctx, begun.loads)
	awaitAll(ctx, flights, outs)
	return outs
}
