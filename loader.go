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
// The cache calls it concurrently for different keys. In a cluster, it runs in the process that owns the key. So every
// process needs the same loader, and everything that decides the value, such as a tenant, must be part of the key.
//
// Each call must read the origin anew. With a singleflight or a dataloader inside the loader, the load after a Remove
// can get the result of a query from before the write, and cache it for the whole TTL. Delete the singleflight, because
// the cache shares loads itself. Keep a dataloader in a caller's context away with [Options].HideContext.
//
// During a deploy, the key's owner may run the other release of your service. So deploy a loader before the code that
// asks for its new keys, or change [Options].Version.
//
// # Results
//
// The waiting callers get the result, whether it is cached or not.
//
//   - A value is cached for ttl, up to [Options].MaxTTL. A ttl of 0 means that limit.
//   - [ErrNotFound] is cached for ttl too, but a ttl of 0 then means Options.NotFoundTTL.
//   - With a negative ttl, neither a value nor ErrNotFound is cached.
//   - With any other error, ttl has no effect: see [Options].ErrorTTL.
//   - A panic becomes a [*PanicError].
//
// # The context
//
// ctx is canceled after [Options].LoadTimeout, and when the cache is closed. It is not canceled when callers give up,
// because the next caller will want the value too. Only a load that is still queued in an overload is dropped when all
// its callers have gone.
//
// Do not use request-scoped values of ctx, such as a user or a transaction. ctx has the values of a caller's context
// only if the load runs in the process of the Get or GetMany that started it, as it always does without a node. It has
// only the span of [NodeOptions].Tracer in a load for another process, in a background reload, in a load for Verify, in
// one batch for several callers, and with Options.HideContext.
//
// # Nested loads
//
// A loader may call Get or GetMany on any cache, also from several goroutines. It must pass on ctx, or a context
// derived from it, which tells the cache that the second load is nested in the first. With any other context, outer
// loads can use up Options.MaxLoads, and then wait until LoadTimeout for inner loads that cannot start.
//
// While a loader waits for a nested Get, it does not count against MaxLoads or the [Limiter], and neither does its work
// on other goroutines. The Get returns when the limit has room for the loader again. The wait counts against the outer
// load's LoadTimeout.
//
// If the load of a key needs that same key, directly or through other loaders, the nested Get returns an error. So does
// a Get at the end of [a very long chain] of nested loads.
//
// [a very long chain]: https://github.com/peercache/peercache/blob/main/docs/limits.md#concurrency
type Loader[V any] func(ctx context.Context, key string) (v V, ttl time.Duration, err error)

// TTL returns a Loader that calls load, and caches every value for ttl:
//
//	users := peercache.New("users", peercache.TTL(time.Minute, db.User), &peercache.Options{Node: node})
//
// [Options].MaxTTL shortens a longer ttl. For [ErrNotFound], Options.NotFoundTTL applies instead of ttl. TTL panics if
// load is nil.
func TTL[V any](ttl time.Duration, load func(ctx context.Context, key string) (V, error)) Loader[V] {
	return KeyedTTL(ttl, load)
}

// TTLUntil returns the TTL for a value that expires at a given time, such as a token. Use it in a [Loader] or for
// [Cache.Set], instead of computing the TTL yourself: a result of 0 would keep an expired token in the cache. If the
// time has come, or is the zero Time, TTLUntil returns a negative TTL, so that the value is not cached. For a lifetime
// in seconds, pass time.Now().Add(lifetime).
//
// If callers need the value to stay valid for a while after Get, subtract that time from expiry. Do not set
// [Options].StaleFor for values that must not be used after expiry. On a machine [that may sleep], such as a laptop,
// also check the expiry after Get.
//
// [that may sleep]: https://github.com/peercache/peercache/blob/main/docs/guarantees.md#promise-1
func TTLUntil(expiry time.Time) time.Duration {
	if ttl := time.Until(expiry); ttl > 0 {
		return ttl
	}
	return -1
}
