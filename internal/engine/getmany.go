package engine

import (
	"cmp"
	"context"
	"maps"
	"strings"

	"github.com/peercache/peercache/internal/store"
)

// getMany is get for many keys, and calls found for each key that has a value. Their misses are fetched with one request for
// each owner and loaded together, and each key shares its call with other callers. It returns an error for each key that has
// failed, in the order of the keys.
func (m *missPath) getMany(ctx context.Context, keys []string, found func(key string, v store.Value)) (errs []error) {
	results, failed := m.resultsOf(ctx, keys, found), make(map[string]error)
	for reloads := 0; len(results) > 0; reloads++ {
		var undecodable []string
		var cause error
		for key, r := range results {
			m.noteInput(ctx, &r)
			if r.ErrForCaller() == nil {
				v, err := m.store.Value(key, &r.Entry)
				if err == nil {
					found(key, v)
					continue
				}
				if reloads < maxReloads {
					undecodable, cause = append(undecodable, key), err
					continue
				}
				r = store.Result{Err: err}
			}
			if err := m.errorOfKey(key, &r); err != nil {
				failed[key] = err
			}
		}
		results = m.loadUndecodable(ctx, undecodable, cause)
	}
	for i := 0; len(failed) > 0; i++ {
		if err := failed[keys[i]]; err != nil {
			errs = append(errs, err)
			delete(failed, keys[i])
		}
	}
	return errs
}

// errorOfKey returns what GetMany reports of a key without a value: an error that names the key and the process, or nil if the
// key was just not found.
func (m *missPath) errorOfKey(key string, r *store.Result) error {
	err := r.ErrForCaller()
	switch {
	case r.Entry.IsNotFound() && !m.cfg.Errors.IsListed(err):
		return nil
	case !r.Entry.IsNotFound() && r.Peer != "":
		return err // which names both already
	}
	return m.cfg.Errors.Peer(cmp.Or(r.Peer, m.store.Ring().URL), strings.Clone(key), err)
}

// resultsOf calls found for the plain hits, and returns the results of all other keys.
func (m *missPath) resultsOf(ctx context.Context, keys []string, found func(key string, v store.Value)) map[string]store.Result {
	seen, results := make(map[string]struct{}, len(keys)), make(map[string]store.Result)
	calls := make(map[string]*store.Call)
	var toRun, reloads newCalls
	var started, joined []*store.Call // for the tracer
	w := m.newWaiter(ctx, true)
	m.waitForFence(ctx)
	for _, key := range keys {
		if _, again := seen[key]; again {
			continue
		}
		seen[key] = struct{}{}
		switch bytes, decoded, finding := m.store.Find(key); finding {
		case store.Hit:
			found(key, store.Value{Bytes: bytes, Decoded: decoded})
			continue
		case store.NeedsCheck:
			if e, ok := m.checkMemory(key, &reloads); ok {
				results[key] = store.Result{Entry: e}
				continue
			}
		}
		c, owner, isNew, err := m.join(ctx, key, w.how)
		if err != nil {
			results[key] = store.Result{Err: err}
			continue
		}
		if calls[key] = c; isNew {
			toRun.add(c, owner)
		}
		switch {
		case m.tracer == nil:
		case isNew:
			started = append(started, c)
		default:
			joined = append(joined, c)
		}
	}
	m.addEarlyReloads(keys, &toRun, &reloads)
	m.runReloads(ctx, &reloads)
	if len(calls) > 0 && m.tracer != nil {
		var endSpan func(error)
		ctx, endSpan = m.tracer.startGet(ctx, started, joined)
		defer func() { endSpan(firstFailure(maps.Values(results))) }()
	}
	m.run(ctx, &toRun)
	w.awaitAll(ctx, calls, results)
	if m.fence.IsCutOff() {
		for key := range calls {
			r := results[key]
			m.serveMemoryIfFailed(key, &r)
			results[key] = r
		}
	}
	return results
}
