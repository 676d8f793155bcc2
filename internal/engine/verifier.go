package engine

import (
	"context"
	"runtime/debug"
	"slices"
	"strings"
)

// A verifier loads keys again, and compares the results with the entries in memory. It changes no entry: its loads
// are flights that no caller joins, and whose items are not stored.
type verifier struct {
	cfg    *Config
	store  *store
	loader *loader
	held   func(key string) (item, bool) // returns the item that this process would serve
	self   func() string                 // returns the URL of this process
}

// A check is the comparison of one entry with the origin.
type check struct {
	key          string
	held, loaded item
	differs      bool  // and the entry is still there, so that no invalidation came between
	err          error // of the load, or of the comparison
}

// verify returns the keys whose entries differ from the origin, and an error for each that could not be compared.
func (v *verifier) verify(ctx context.Context, keys []string) (differing []string, errs []error) {
	keys = slices.Compact(slices.Sorted(slices.Values(keys)))
	for chunk := range slices.Chunk(keys, v.keysAtOnce()) {
		checks, err := v.checkAll(ctx, chunk)
		if err != nil {
			return differing, append(errs, err)
		}
		for _, c := range checks {
			if c.err != nil {
				errs = append(errs, v.cfg.Errors.Peer(v.self(), c.key, c.err))
			} else if c.differs {
				differing = append(differing, c.key)
			}
		}
	}
	return differing, errs
}

// keysAtOnce returns how many keys are loaded at a time. That leaves places of MaxLoads to Gets.
func (v *verifier) keysAtOnce() int {
	const calls, batch = 16, 1024 // arbitrary
	if v.cfg.Batch {
		return min(v.cfg.MaxBatch, batch)
	}
	return min(max(v.cfg.MaxLoads/2, 1), calls)
}

// checkAll checks those of the keys that this process holds. The error is that of ctx, or ErrClosed.
func (v *verifier) checkAll(ctx context.Context, keys []string) (checks []check, _ error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	flights, within := make(map[string]*flight), callOf(ctx).within()
	var loads []*flight
	for _, key := range keys {
		held, ok := v.held(key)
		if !ok {
			continue
		}
		f, err := v.store.flights.alone(loadFlight, key)
		if err != nil {
			return nil, err
		}
		f.shard.mu.Lock() // Close can find the flight already
		f.verifies, f.within = true, within
		f.own = true // otherwise a load that ends with it would keep a copy (TestGetBehindVerifyKeepsItsTTL)
		f.shard.mu.Unlock()
		flights[key], loads, checks = f, append(loads, f), append(checks, check{key: strings.Clone(key), held: held})
	}
	outs := make(map[string]outcome, len(loads))
	v.loader.start(v.loader.tracer.only(ctx), loads)
	awaitAll(ctx, flights, outs)
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if v.store.shards.closed.Load() {
		return nil, ErrClosed
	}
	for i := range checks {
		c, out := &checks[i], outs[checks[i].key]
		if c.loaded, c.err = out.item, out.failure(); c.err == nil {
			equal, err := v.equal(&c.held, &c.loaded)
			c.differs, c.err = !equal && err == nil && v.stillHolds(c.key, &c.held), err
		}
	}
	return checks, nil
}

// OnlyVerifies reports whether ctx is that of a loader whose results are only compared. Tests tell such loads apart.
func OnlyVerifies(ctx context.Context) bool {
	c := callOf(ctx)
	return c != nil && !slices.ContainsFunc(c.flights, func(f *flight) bool {
		f.shard.mu.Lock()
		defer f.shard.mu.Unlock()
		return !f.verifies || len(f.followers) > 0
	})
}

// stillHolds reports whether the entry of a key is the same as before. Another one would expire at another time.
func (v *verifier) stillHolds(key string, before *item) bool {
	it, ok := v.held(key)
	return ok && it.expires == before.expires && it.bytes == before.bytes &&
		(v.store.entries.rings != nil || it.value == before.value) // on a node, a reader may have decoded it since
}

// equal compares the values of two items. It decodes copies, so that an entry takes no more memory afterwards.
func (v *verifier) equal(a, b *item) (_ bool, err error) {
	switch {
	case a.notFound || b.notFound:
		return a.notFound == b.notFound, nil
	case v.cfg.Decode == nil || a.bytes != "" && a.bytes == b.bytes:
		return a.bytes == b.bytes, nil
	}
	defer func() {
		if p := recover(); p != nil { // in a marshaler of the user's
			err = v.cfg.Errors.Panic(p, debug.Stack())
		}
	}()
	var values [2]Ref
	for i, it := range []*item{a, b} {
		if v.store.entries.rings == nil {
			values[i] = it.value
		} else if values[i], err = v.cfg.Decode(it.bytes); err != nil {
			return false, err
		}
	}
	return v.cfg.Equal(values[0], values[1]), nil
}
