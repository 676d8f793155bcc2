package peercache

import (
	"context"
	"time"
)

// A Loader reads the value of a key from the origin, such as a database, after a cache miss:
//
//	func loadUser(ctx context.Context, id string) (User, time.Duration, error) {
//		u, err := db.User(ctx, id)
//		if errors.Is(err, sql.ErrNoRows) {
//			return User{}, 10 * time.Second, peercache.ErrNotFound
//		}
//		if err != nil {
//			return User{}, 0, err
//		}
//		return u, time.Hour, nil
//	}
//
// The cache calls the loader concurrently for different keys. In a cluster, the loader runs in the
// process that owns the key, which may not be the caller's. Every process therefore needs the same
// loader, and everything that determines the value, such as a tenant, must be part of the key.
//
// Each call must read the origin anew. If the loader uses a singleflight or a dataloader, the load
// after a Remove can get the result of a query from before the write, and cache it for the whole
// TTL. Delete the singleflight, because the cache already shares loads. If callers have a
// dataloader in their context, set [Options].HideContext to hide it from the loader.
//
// During a deploy, the key's owner may be running the other release of your service. Deploy a
// loader before the code that asks for its new keys, or change [Options].Version.
//
// # Results
//
// The callers that wait for a load get its result, whether or not the result is cached.
//
//   - A value is cached for ttl, up to [Options].MaxTTL. A ttl of 0 means MaxTTL.
//   - [ErrNotFound] is also cached for ttl, but here a ttl of 0 means Options.NotFoundTTL.
//   - If ttl is negative, neither a value nor ErrNotFound is cached.
//   - For any other error, ttl has no effect. To cache such errors, see [Options].ErrorTTL.
//   - A panic becomes a [*PanicError].
//
// # The context
//
// ctx is canceled after [Options].LoadTimeout, and when the cache is closed. It is not canceled
// when the callers give up, because the next caller will want the value too. The only exception is
// a load that is still queued during an overload, which is dropped when all its callers are gone.
//
// Do not use request-scoped values from ctx, such as a user or a transaction. ctx may carry the
// values of the Get or GetMany that started the load. But it carries only the span of
// [NodeOptions].Tracer in a load for another process, a background reload, a load for Verify or a
// batch that serves several callers, and with Options.HideContext.
//
// # Nested loads
//
// A loader may call Get or GetMany on any cache, even from several goroutines. It must pass ctx, or
// a context derived from it, so that the cache knows that the second load is nested in the first.
// With any other context, the outer loads can use up Options.MaxLoads, and then wait until
// LoadTimeout for inner loads that cannot start.
//
// While a loader waits for a nested Get, it does not count against MaxLoads or the [Limiter], and
// neither does its work on other goroutines. The nested Get returns when the limit has room for the
// loader again. The wait counts against the outer load's LoadTimeout.
//
// If the load of a key needs that same key, directly or through other loaders, the nested Get
// returns an error. A Get at the end of [a very long chain] of nested loads also returns an error.
//
// [a very long chain]: https://github.com/peercache/peercache/blob/main/docs/limits.md#concurrency
type Loader[V any] func(ctx context.Context, key string) (v V, ttl time.Duration, err error)

// TTL returns a Loader that calls load, and caches every value for ttl:
//
//	users := peercache.New("users", peercache.TTL(time.Minute, db.User), &peercache.Options{Node: node})
//
// If ttl is longer than [Options].MaxTTL, it is shortened to MaxTTL. [ErrNotFound] is cached for
// Options.NotFoundTTL instead of ttl. TTL panics if load is nil.
func TTL[V any](ttl time.Duration, load func(ctx context.Context, key string) (V, error)) Loader[V] {
	return KeyedTTL(ttl, load)
}

// TTLUntil returns the TTL for a value that expires at a given time, such as a token. If that time
// has come, or is the zero Time, the TTL is negative, so that the value is not cached. If you have
// a lifetime instead of a time, pass time.Now().Add(lifetime).
//
// Use TTLUntil in a [Loader] or with [Cache.Set] instead of computing the TTL yourself. A computed
// TTL of 0 would mean Options.MaxTTL, and so keep an expired token in the cache.
//
// If callers need the value to stay valid for a while after Get, subtract that time from expiry. Do
// not set [Options].StaleFor for values that must not be used after they expire. On a machine
// [that may sleep], such as a laptop, also check the expiry after Get.
//
// [that may sleep]: https://github.com/peercache/peercache/blob/main/docs/failures.md#when-a-value-expires-late
func TTLUntil(expiry time.Time) time.Duration {
	if ttl := time.Until(expiry); ttl > 0 {
		return ttl
	}
	return -1
}
