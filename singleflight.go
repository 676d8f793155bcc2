package peercache

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/peercache/peercache/internal/engine"
)

// Loaders, and what the callers that share a load can rely on:
//
//   - Concurrent Gets of a key, in any process, wait for one call of the loader, and all get its result.
//   - No caller owns the load. Each leaves when its own context ends, and the load goes on.
//   - A Get that starts after a Set or Remove never shares a load that began before it.
//
// Package internal/engine keeps these in-flight calls.

// A Loader returns the value of a key. It runs on the node that owns the key, once however many
// callers wait. It is called concurrently for different keys.
//
// The value is served for ttl. 0 means [Options].MaxTTL. With a negative ttl the value goes to the
// callers that wait, and is not stored. An error that is or wraps [ErrNotFound] says that the key
// has no value. It is remembered for ttl if that is above 0, and for Options.NotFoundTTL if ttl is
// 0. Other errors go to the callers that wait, on every node, and are remembered for Options.ErrorTTL.
//
// ctx ends at Options.LoadTimeout and when the cache is closed, but not when callers leave: the
// value will be wanted again. If one Get or GetMany in this process has started the load and waits
// for it, ctx has the values of that call's context. Otherwise it has none but the trace: in a load for a
// peer, in a reload in the background, and in a call of a [BatchLoader] for several callers. So all that
// decides the value, such as a tenant, belongs in the key.
//
// A loader may get other keys, also of the same cache. If it passes its ctx, or one made from it, it
// does not count against Options.MaxLoads while it waits, and a key that needs itself is an error. Such a
// Get returns only when the loader has its place again, or when the loader's own ctx has ended. With
// another context, a loader keeps its place while it waits for one that the other load needs.
//
// If a loader panics or calls runtime.Goexit, its callers get a [*PanicError].
type Loader[V any] func(ctx context.Context, key string) (v V, ttl time.Duration, err error)

// A BatchLoader loads many keys in one call: one query, one request. The keys are those that this
// node owns of one GetMany, or of several callers whose loads were queued. A single Get calls it
// with one key.
//
// A key that is missing in vs is not found, which is remembered for Options.NotFoundTTL. If there
// is also an error, the keys in vs count as loaded, and the others have failed with it. An error that
// wraps several means "not found" only if each of them does. The rest is
// as for a [Loader]. Neither keys nor vs may be changed after it returns.
//
// Once a BatchLoader has waited for keys itself, of any cache, loaders no longer wait for its running
// calls: these may wait for them. So a key that loaders get from its cache may be loaded once for each.
type BatchLoader[V any] func(ctx context.Context, keys []string) (vs map[string]V, ttl time.Duration, err error)

// TTL returns a Loader that serves the values of load for ttl. A key that is not found is remembered
// for [Options].NotFoundTTL.
func TTL[V any](ttl time.Duration, load func(ctx context.Context, key string) (V, error)) Loader[V] {
	if load == nil {
		panic("peercache: TTL needs a load function")
	}
	return func(ctx context.Context, key string) (V, time.Duration, error) {
		v, err := load(ctx, key)
		if err != nil {
			return v, 0, err
		}
		return v, ttl, nil
	}
}

// A loadFunc is either kind of loader as the engine calls it: it returns a result for each key.
type loadFunc = func(ctx context.Context, keys []string) []engine.Loaded

// each returns the loader for the engine, which calls it with one key.
func (load Loader[V]) each(f form[V]) loadFunc {
	return func(ctx context.Context, keys []string) []engine.Loaded {
		v, ttl, err := load(ctx, keys[0])
		return []engine.Loaded{f.loaded(v, ttl, err)}
	}
}

// each returns the loader for the engine.
func (load BatchLoader[V]) each(f form[V]) loadFunc {
	return func(ctx context.Context, keys []string) []engine.Loaded {
		// A Remove may have come between two loads of a key that waited in the queue.
		seen := make(map[string]bool, len(keys))
		distinct := slices.DeleteFunc(slices.Clone(keys), func(key string) bool {
			again := seen[key]
			seen[key] = true
			return again
		})
		vs, ttl, err := load(ctx, distinct)
		if err = batchError(err); err == nil {
			err = ErrNotFound
		}
		all := make([]engine.Loaded, len(keys))
		for i, key := range keys {
			if v, ok := vs[key]; ok {
				all[i] = f.loaded(v, ttl, nil)
			} else {
				all[i].Err = err
			}
		}
		return all
	}
}

// batchError returns the error of a batch loader as that of each key without a value. It means "not found"
// only if all its leaves do: the loader may have joined the ErrNotFound of one key and the timeout of another.
func batchError(err error) error {
	if errors.Is(err, ErrNotFound) && !isOnlyNotFound(err) {
		return &mixedError{err}
	}
	return err
}

func isOnlyNotFound(err error) bool {
	if own, ok := err.(interface{ Is(error) bool }); ok && own.Is(ErrNotFound) {
		return true
	}
	switch err := err.(type) { //nolint:errorlint // it walks the tree itself
	case interface{ Unwrap() error }:
		return isOnlyNotFound(err.Unwrap())
	case interface{ Unwrap() []error }:
		parts := err.Unwrap()
		return len(parts) > 0 && !slices.ContainsFunc(parts, func(part error) bool { return !isOnlyNotFound(part) })
	}
	return err == ErrNotFound //nolint:errorlint // a leaf
}

// A mixedError is an error in which errors.Is and errors.As find everything but ErrNotFound.
type mixedError struct{ err error }

func (e *mixedError) Error() string        { return e.err.Error() }
func (e *mixedError) Is(target error) bool { return target != ErrNotFound && errors.Is(e.err, target) }
func (e *mixedError) As(target any) bool   { return errors.As(e.err, target) }
