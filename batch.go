package peercache

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/wire"
)

// A BatchLoader is a [Loader] that reads many keys in one call, for example with one SQL query:
//
//	func loadUsers(ctx context.Context, ids []string) (map[string]User, time.Duration, error) {
//		users, err := db.Users(ctx, ids) // SELECT … WHERE id = ANY($1)
//		return users, time.Hour, err
//	}
//
// For a [Cache.GetMany], each process calls its loader with the missing keys that it owns. For a single Get, the loader
// gets one key. When loads are queued because of [Options].MaxLoads or Options.Limiter, one call may combine the keys
// of several callers. No call has more than Options.MaxBatch keys.
//
// To keep keys that are requested together in one call, a GetMany that has to load some of its keys also reloads the
// others if they are in the last 5 % of their TTL. It returns their cached values, and does not wait for the new ones.
//
// The results decide what happens to each key:
//
//   - A key in vs is cached for ttl, even if err is not nil.
//   - If err is nil, a key that is missing from vs is "not found". That answer is cached for Options.NotFoundTTL.
//   - If err is not nil, every key that is missing from vs fails with err. To give each key its own error, return
//     [KeyErrors]. An err that joins several errors means "not found" only if each of them is or wraps [ErrNotFound]
//     or an error of Options.NotFound.
//
// Keys that the loader was not asked for are ignored, and cause one warning in the log. That happens if a database
// ignores case, and returns "ada" for "Ada": the key "Ada" then counts as "not found".
//
// The loader must not modify keys or vs after it has returned. The rules for ttl, ctx and panics are those of a
// Loader.
//
// A BatchLoader that itself calls Get or GetMany, on any cache, can cause duplicate loads. Once it has had to wait in
// such a call, loaders that need a key of its cache no longer share a batch that is already running, because that
// batch might be waiting for them. From then on, each of those loaders may load the key again.
type BatchLoader[V any] func(ctx context.Context, keys []string) (vs map[string]V, ttl time.Duration, err error)

// KeyErrors is the error that a [BatchLoader] returns to give each failed key its own error. Prefer it to a plain
// error that is about one key: a call of the loader may serve several callers, and a plain error would also reach
// callers that asked for other keys. K must be the type of the loader's keys.
//
// A key in KeyErrors has failed, even if the loader also returned a value for it. A key that has neither an error nor
// a value is "not found".
//
// The loader may return an empty KeyErrors, wrap it, or join it with other errors. If it is joined with an error of
// another type, the keys that have neither their own error nor a value fail with that other error.
type KeyErrors[K comparable] map[K]error //nolint:errname // it holds many

// Error lists up to three of the keys with their errors, and counts the rest.
func (e KeyErrors[K]) Error() string {
	var all []string
	for key, err := range e {
		if err != nil {
			text := fmt.Sprint(key)
			all = append(all, fmt.Sprintf("key %s: %s", wire.Quote(text), wire.ShortenIn(fmt.Sprint(err), text)))
		}
	}
	if len(all) == 0 {
		return fmt.Sprintf("peercache: an empty %T, which only a batch loader with such keys may return", e)
	}
	slices.Sort(all)
	return brief(all[:min(len(all), mostNamed)], len(all))
}

// each returns the loader for the engine.
func (load BatchLoader[V]) each(results *resultMaker[V]) loadFunc {
	return batch[string, V]{load, func(text string) (string, error) { return text, nil }}.each(results)
}

// A batch is a batch loader with keys of any type.
type batch[K comparable, V any] struct {
	load  func(ctx context.Context, keys []K) (map[K]V, time.Duration, error)
	parse func(text string) (K, error)
}

// each returns the loader for the engine.
func (b batch[K, V]) each(results *resultMaker[V]) loadFunc {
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
		own, rest := splitErrors[K](err, results.errors)
		if n := countOthers(vs, asked) + countOthers(map[K]error(own), asked); n > 0 {
			results.log.gotOtherKeys(n)
		}
		withoutValue := results.ofError(0, rest)
		for i, key := range keys {
			switch v, ok := vs[key]; {
			case all[i].Err != nil:
			case own[key] != nil:
				all[i] = results.ofError(0, own[key])
			case ok:
				all[i] = results.of(v, ttl, nil)
			default:
				all[i] = withoutValue
			}
		}
		return all
	}
}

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
// the timeout of another.
func splitErrors[K comparable](err error, f errorCodec) (own KeyErrors[K], rest error) {
	own = make(KeyErrors[K])
	if _, rest = own.takeFrom(err); rest == nil {
		return own, ErrNotFound
	}
	all := leaves(rest, f)
	if f.meansNotFound(rest) && slices.ContainsFunc(all, func(leaf error) bool { return !f.meansNotFound(leaf) }) {
		rest = &mixedError{f.list.WithoutNotFound(rest)}
	}
	if len(all) > largeError {
		rest = &sharedError{err: rest, text: clip(rest.Error(), wire.MaxText)}
	}
	return own, rest
}

// takeFrom adds all KeyErrors in the tree of err to e, and reports whether there are any. It returns the rest.
func (e KeyErrors[K]) takeFrom(err error) (found bool, rest error) {
	if errs, ok := err.(KeyErrors[K]); ok { //nolint:errorlint // it walks the tree itself
		maps.Copy(e, errs)
		return true, nil
	}
	var others []error
	for _, part := range partsOf(err) {
		has, other := e.takeFrom(part)
		others, found = append(others, other), found || has
	}
	if !found {
		return false, err
	}
	return true, errors.Join(others...)
}

// leaves returns the errors in the tree of err that wrap no others, or that say themselves that they mean "not found".
func leaves(err error, f errorCodec) (all []error) {
	if err == nil {
		return nil
	}
	if own, ok := err.(interface{ Is(error) bool }); ok && own.Is(ErrNotFound) || f.list.IsNotFound(err) {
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
