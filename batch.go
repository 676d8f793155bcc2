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

// A BatchLoader is a [Loader] that reads many keys in one call (batching), for example with one SQL query:
//
//	func loadUsers(ctx context.Context, ids []string) (map[string]User, time.Duration, error) {
//		users, err := db.Users(ctx, ids) // SELECT … WHERE id = ANY($1)
//		if err != nil {
//			return nil, 0, err
//		}
//		return users, time.Hour, nil
//	}
//
// For a [Cache.GetMany], each process calls its loader with the missing keys that it owns (see [Options].MaxBatch). For
// a single Get, the loader gets one key. Only loads that are queued for Options.MaxLoads or a [Limiter] may be combined
// into one call for several callers. A call counts as one load against these limits.
//
// So one GetMany can make a query in each process, where a service without the cache makes one in all. With a low hit
// ratio, read such keys from the origin directly.
//
//   - A key in vs is cached for ttl. If err is not nil, its callers still get the value, but see "Failed queries".
//   - If err is nil, a key that is missing from vs is "not found". That answer is cached for [Options].NotFoundTTL,
//     whatever ttl is.
//   - If err is not nil, every key that is missing from vs fails with err. An err that joins several errors means "not
//     found" only if each of them does. See also [KeyErrors].
//   - A key that was not asked for is ignored, and the cache logs one warning. So spell the keys of vs exactly as in
//     keys: "ada" is not an answer for "Ada".
//
// Leave a missing row out of vs, and go on. If the loader stops there and returns ErrNotFound or an error of
// Options.NotFound, all keys that it has not read yet count as "not found" too.
//
// Leave keys that the origin would refuse, such as a malformed UUID, out of the query. Otherwise one user's key fails
// the keys of other users.
//
// If V is a pointer, return a pointer to a copy of each row. Without a node, one cached &rows[i] keeps all rows of its
// query in memory, and Options.MaxBytes counts only one.
//
// Do not modify keys or vs after returning. The rules for ttl, ctx and panics are the same as for a Loader.
//
// A GetMany that has to load some keys also reloads its other keys that are in the last 5 % of their TTL, so that keys
// which are read together stay in one query. It returns their cached values, and does not wait for the new values.
//
// A batch loader that itself calls Get or GetMany, on any cache, can cause duplicate loads. Once it has had to wait in
// a nested call, other loaders that need a key of its cache load that key again, and no longer share a running batch.
// That batch might be waiting for them, which would be a deadlock.
//
// # Failed queries
//
// Return no values after a failed query. Code that ends with "return lists, rows.Err()" returns lists that are empty or
// cut short. The callers of these keys get the incomplete values and no error, and [Stats].LoadErrors does not count them.
//
// To limit the harm, values beside an error are cached for five seconds at most, and the cache logs a warning, once a
// minute at most. Neither happens if err means "not found", or if it is or wraps a [KeyErrors], even an empty one. So
// if the values are complete, as when one shard of several is down, return
// errors.Join(KeyErrors[string]{}, err, ctx.Err()). The keys without a value then fail with that error. Beside an empty
// KeyErrors alone, they would count as "not found". Without ctx.Err(), values that come only at LoadTimeout would last
// five seconds all the same.
//
// While such a value is cached, the keys of other GetMany calls no longer stay in one query. So one bad row that is read
// all the time can multiply the queries of the whole cache. Report that row in a KeyErrors.
//
// An incomplete value can still last longer in two ways. [Options].StaleFor comes on top of the five seconds: the
// value replaces the good stale value, and is itself served stale until a reload replaces it. And if another loader reads
// the value, that loader's result is cached for its own TTL.
type BatchLoader[V any] func(ctx context.Context, keys []string) (vs map[string]V, ttl time.Duration, err error)

// NewBatch is like [New], with a [BatchLoader]. It panics if load is nil.
func NewBatch[V any](name string, load BatchLoader[V], opts *Options) *Cache[V] {
	if load == nil {
		panic(fmt.Sprintf("peercache: NewBatch(%q) needs a loader", name))
	}
	return newCache(name, opts, keyType{}, loaders.Batch[KeyErrors[string]](load, func(text string) (string, error) { return text, nil }))
}

// KeyErrors is the error that a [BatchLoader] returns to give each failed key its own error. Prefer it to a plain error
// that is about one key: a call of the loader may serve several callers, and a plain error would also reach callers
// that asked for other keys. K must be the type of the loader's keys.
//
// A key in KeyErrors has failed, even if the loader also returned a value for it. A key that has neither an error nor a
// value is "not found". The loader may return an empty KeyErrors, wrap it, or join it with other errors. If it is
// joined with an error of another type, the keys that have neither fail with that other error.
//
// Values beside a KeyErrors are cached for their whole TTL, and values beside a plain error for five seconds at most. If
// the values are complete and all other keys have failed with err, return errors.Join(KeyErrors[K]{}, err, ctx.Err()).
// Values that come at LoadTimeout keep their TTL only beside the context's error. After a query that has failed halfway,
// return no values, also if you return a KeyErrors.
//
// If many keys have one long error, such as one that lists them, give them all the same error value. The cache then
// serializes it once. An error that is wrapped for each key is serialized for each.
//
//nolint:errname // it holds many
type KeyErrors[K comparable] map[K]error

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
	return manyerrors.Text(len(all), func(i int) string { return all[i] })
}
