package peercache

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/peercache/peercache/internal/typed/loaders"
	"github.com/peercache/peercache/internal/typed/manyerrors"
	"github.com/peercache/peercache/internal/wire"
)

// A BatchLoader is a [Loader] that reads many keys in one call (batching), for example with one SQL
// query:
//
//	func loadUsers(ctx context.Context, ids []string) (map[string]User, time.Duration, error) {
//		users, err := db.Users(ctx, ids) // SELECT … WHERE id = ANY($1)
//		if err != nil {
//			return nil, 0, err
//		}
//		return users, time.Hour, nil
//	}
//
// For a [Cache.GetMany], each process calls its loader with the missing keys that it owns, up to
// [Options].MaxBatch keys per call. For a single Get, the loader gets one key. The keys of several
// callers may be combined into one call, but only while their loads are queued because of
// Options.MaxLoads or a [Limiter]. Each call counts as one load against these limits.
//
// One GetMany can therefore cause a query in every process. If the hit ratio is low, read such keys
// from the origin directly.
//
// # Results
//
// The loader returns the values in vs, by key. The rules for ttl, ctx and panics are the same as
// for a Loader. Do not modify keys or vs after returning.
//
//   - A key in vs is cached for ttl. Its callers get the value even if err is not nil, but see
//     "Failed queries" below.
//   - If err is nil, a key that is missing from vs is "not found". That answer is cached for
//     [Options].NotFoundTTL, regardless of ttl.
//   - If err is not nil, every key that is missing from vs fails with err. If err joins several
//     errors, it means "not found" only if each of them does. To give each key its own error, use
//     [KeyErrors].
//   - A key that was not asked for is ignored, and the cache logs one warning. Spell the keys in vs
//     exactly as they are in keys: "ada" is not an answer for "Ada".
//
// If a row is missing, leave it out of vs and continue. If the loader stops there and returns
// ErrNotFound or an error from Options.NotFound, all the keys that it has not read yet count as
// "not found" too.
//
// If the values are lists, such as the comments on each post, return the empty lists too. Otherwise
// a post without comments is "not found". That answer is not cached by default, so every read of
// those comments causes another query.
//
// If the origin would refuse a key, such as a malformed UUID, leave that key out of the query.
// Otherwise one user's bad key makes the keys of other users fail.
//
// If V is a pointer type, return a pointer to a copy of each row. In a cache without a node,
// caching a single &rows[i] keeps all rows of the query in memory, while Options.MaxBytes counts
// only one.
//
// # Extra loads
//
// A GetMany that has to load some keys also reloads its keys that are in the last 5% of their TTL,
// so that they keep sharing one query. A batch loader that itself calls Get or GetMany, on any
// cache, can cause duplicate loads.
//
// # Failed queries
//
// Return no values after a failed query. A loader that ends with "return lists, rows.Err()" returns
// lists that are empty or cut short. The callers of those keys get the incomplete values and no
// error, and [Stats].LoadErrors does not count them.
//
// To limit the harm, values that are returned together with an error are cached for at most five
// seconds, and the cache logs a warning, at most once a minute. Neither happens if err means
// "not found", or if it is or wraps a [KeyErrors], even an empty one. [Options].StaleFor comes on
// top of the five seconds, and a value that another loader computes from an incomplete one keeps
// its own TTL.
type BatchLoader[V any] func(ctx context.Context, keys []string) (vs map[string]V, ttl time.Duration, err error)

// NewBatch is like [New], but takes a [BatchLoader]. It panics if load is nil.
func NewBatch[V any](name string, load BatchLoader[V], opts *Options) *Cache[V] {
	if load == nil {
		panic(fmt.Sprintf("peercache: NewBatch(%q) needs a loader", name))
	}
	return newCache(name, opts, keyType{}, loaders.Batch[KeyErrors[string]](
		load,
		func(text string) (string, error) { return text, nil }, // string keys need no parsing
	))
}

// KeyErrors is the error that a [BatchLoader] returns to give each failed key its own error. K must
// be the type of the loader's keys. Prefer KeyErrors to a plain error when the failure concerns one
// key. One call of the loader may serve several callers, and a plain error would also reach those
// that asked for other keys.
//
// A key in KeyErrors has failed, even if the loader also returned a value for it. A key that has
// neither an error nor a value is "not found". The loader may return an empty KeyErrors, wrap it,
// or join it with other errors. If it is joined with an error of another type, the keys that have
// neither an error nor a value fail with that other error.
//
// Values that are returned with a KeyErrors are cached for their whole TTL. If the values are
// complete and all other keys failed with err, as when one of several shards is down, return
//
//	errors.Join(KeyErrors[K]{}, err, ctx.Err())
//
// The context's error is needed for values that arrive at LoadTimeout, which otherwise do not keep
// their TTL. If a query failed halfway, return no values, even with a KeyErrors.
//
//nolint:errname // it holds many
type KeyErrors[K comparable] map[K]error

// Error lists up to three of the keys with their errors, and counts the rest.
func (e KeyErrors[K]) Error() string {
	var messages []string
	for key, err := range e {
		if err != nil {
			keyText := fmt.Sprint(key)
			messages = append(messages, fmt.Sprintf("key %s: %s",
				wire.Quote(keyText), wire.ShortenIn(fmt.Sprint(err), keyText)))
		}
	}
	if len(messages) == 0 {
		return fmt.Sprintf("peercache: an empty %T, which only a batch loader with such keys may return", e)
	}
	slices.Sort(messages)
	return manyerrors.Text(len(messages), func(i int) string { return messages[i] })
}
