package loaders

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"
	"unsafe"

	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/typed/errorcodec"
	"github.com/peercache/peercache/internal/typed/manyerrors"
)

// largeError is the number of leaves beyond which the keys of a batch get their error through [manyerrors.Share] (arbitrary).
const largeError = 16

// hugeError is the same for an error that a KeyErrors repeats. Up to about this size it may be plain data, which callers get unchanged
// within ErrorTTL.
const hugeError = 256

// Batch returns the Loader for a function that reads many keys. parse returns the key that has a text. E is peercache.KeyErrors,
// which this package cannot import.
func Batch[E ~map[K]error, K comparable, V any](
	load func(ctx context.Context, keys []K) (map[K]V, time.Duration, error), parse func(text string) (K, error),
) Loader[V] {
	return Loader[V]{bind: batch[E, K, V]{load, parse}.bind, isBatch: true}
}

// A batch is a batch loader with keys of any type.
type batch[E ~map[K]error, K comparable, V any] struct {
	load  func(ctx context.Context, keys []K) (map[K]V, time.Duration, error)
	parse func(text string) (K, error)
}

// bind returns the loader for the engine.
func (b batch[E, K, V]) bind(results *resultMaker[V]) loadFunc {
	return func(ctx context.Context, texts []string) []engine.Loaded {
		all, keys := make([]engine.Loaded, len(texts)), make([]K, len(texts))
		// A Remove may have come between two loads of a key that waited in the queue.
		distinct, asked := make([]K, 0, len(texts)), make(map[K]bool, len(texts))
		for i, text := range texts {
			if keys[i], all[i].Err = b.parse(text); all[i].Err == nil && !asked[keys[i]] {
				distinct, asked[keys[i]] = append(distinct, keys[i]), true
			}
		}
		if len(distinct) == 0 {
			return all
		}
		vs, ttl, err := b.load(ctx, distinct)
		own, hasKeyErrors, rest := splitErrors[E](err, results.errors)
		if n := countOthers(vs, asked) + countOthers(map[K]error(own), asked); n > 0 {
			results.log.GotOtherKeys(n)
		}
		var withoutValue []int                  // indexes of keys
		byError := make(map[errorAddress][]int) // the same for the keys in own
		hasFailed := !hasKeyErrors && !results.errors.MeansNotFound(rest)
		for i, key := range keys {
			switch v, ok := vs[key]; {
			case all[i].Err != nil:
			case own[key] != nil:
				byError[addressOf(own[key])] = append(byError[addressOf(own[key])], i)
			case ok:
				all[i] = results.of(v, ttl, nil)
				all[i].IsSuspect = hasFailed
			default:
				withoutValue = append(withoutValue, i)
			}
		}
		results.fail(all, withoutValue, rest)
		for _, indexes := range byError {
			err := own[keys[indexes[0]]]
			if len(indexes) > largeError && len(leaves(err, results.errors)) > hugeError {
				err = manyerrors.Share(err)
			}
			results.fail(all, indexes, err)
		}
		if i := slices.IndexFunc(all, func(l engine.Loaded) bool { return l.IsSuspect }); i >= 0 {
			results.log.GotValuesBesideError(texts[i], rest)
		}
		return all
	}
}

// fail gives one error to the results at some indexes.
func (r *resultMaker[V]) fail(all []engine.Loaded, indexes []int, err error) {
	failed := r.ofError(0, err)
	failed.Err = engine.ErrorOfKeys(failed.Err, len(indexes), r.errors)
	for _, i := range indexes {
		all[i] = failed
	}
}

// An errorAddress is equal for the copies of one error value. The error itself would not do as the key of a map: it may not be
// comparable, or be a long text.
type errorAddress [2]unsafe.Pointer

func addressOf(err error) errorAddress { return *(*errorAddress)(unsafe.Pointer(&err)) }

// countOthers returns how many keys of a map were not asked for.
func countOthers[K comparable, V any](returned map[K]V, asked map[K]bool) int {
	n := len(returned)
	if n == 0 {
		return 0
	}
	for key := range asked {
		if _, ok := returned[key]; ok {
			n--
		}
	}
	return n
}

// splitErrors returns the errors that a batch loader has given single keys, and that of all others without a value.
// The latter means "not found" only if all its leaves do: the loader may have joined the ErrNotFound of one key and
// the timeout of another. hasKeyErrors is also true for an empty KeyErrors.
func splitErrors[E ~map[K]error, K comparable](err error, f *errorcodec.Codec) (own E, hasKeyErrors bool, rest error) {
	own = make(E)
	if hasKeyErrors, rest = takeKeyErrors(own, err); rest == nil {
		return own, hasKeyErrors, store.ErrNotFound
	}
	all := leaves(rest, f)
	if f.MeansNotFound(rest) && slices.ContainsFunc(all, func(leaf error) bool { return !f.MeansNotFound(leaf) }) {
		rest = f.AsFailure(rest)
	}
	if len(all) > largeError {
		rest = manyerrors.Share(rest)
	}
	return own, hasKeyErrors, rest
}

// takeKeyErrors adds all KeyErrors in the tree of err to dst, and reports whether there are any. It returns the rest.
func takeKeyErrors[E ~map[K]error, K comparable](dst E, err error) (found bool, rest error) {
	if errs, ok := any(err).(E); ok {
		maps.Copy(dst, errs)
		return true, nil
	}
	var others []error
	for _, part := range partsOf(err) {
		has, other := takeKeyErrors(dst, part)
		others, found = append(others, other), found || has
	}
	if !found {
		return false, err
	}
	return true, errors.Join(others...)
}

// leaves returns the errors in the tree of err that wrap no others, or that say themselves that they mean "not found".
func leaves(err error, f *errorcodec.Codec) (all []error) {
	if err == nil {
		return nil
	}
	if f.SaysNotFound(err) {
		return []error{err}
	}
	for _, part := range partsOf(err) {
		all = append(all, leaves(part, f)...)
	}
	if len(all) == 0 {
		return []error{err}
	}
	return all
}

// partsOf returns the errors that err wraps directly.
func partsOf(err error) []error {
	switch err := err.(type) { //nolint:errorlint // one step of a walk
	case interface{ Unwrap() error }:
		return []error{err.Unwrap()}
	case interface{ Unwrap() []error }:
		return err.Unwrap()
	}
	return nil
}
