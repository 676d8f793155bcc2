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
//		return u, time.Hour, err
//	}
//
// The cache calls the loader once for a key, however many callers wait for that key, and concurrently for different
// keys. In a cluster the loader runs in the process that owns the key, which is often not the process that called
// Get. So every process needs the same loader, and everything that decides the value, such as a tenant, must be part
// of the key.
//
// # Results
//
//   - A value is cached for ttl, but no longer than [Options].MaxTTL (an hour by default). A ttl of 0 means MaxTTL.
//     With a negative ttl, the waiting callers get the value, and it is not cached. For a value that expires at a
//     given time, use [TTLUntil].
//   - An error that is or wraps [ErrNotFound], or an error of Options.NotFound, says that the key has no value. That
//     answer is cached for ttl, or for Options.NotFoundTTL if ttl is 0. With a negative ttl it is not cached.
//   - Any other error goes to all waiting callers, in every process. It is cached only if Options.ErrorTTL is set.
//   - If the loader panics or calls runtime.Goexit, the waiting callers get a [*PanicError].
//
// # The context
//
// ctx is canceled after Options.LoadTimeout, and when the cache is closed. It is not canceled when callers give up,
// because the next caller will want the value too.
//
// Do not use request-scoped values of ctx, such as a user or a database transaction. Whether ctx has them depends on
// where the load runs. If a Get or GetMany starts the load in its own process and waits for it, ctx has all values of
// that caller's context. So a loader that takes a transaction from ctx can cache uncommitted rows, which the whole
// cluster then serves, even after a rollback. In all other cases ctx has only the trace: in a load for another
// process, in a background reload, and in a call of a [BatchLoader] that serves several callers. With
// Options.HideContext, ctx always has only the trace.
//
// # Loaders that call Get
//
// A loader may call Get or GetMany, on its own cache or on another, also from several goroutines. It should pass on ctx, or a
// context derived from ctx, which tells the cache that the second load is nested in the first.
//
// While a loader waits for a nested Get, it does not count against Options.MaxLoads and Options.Limiter, so that the
// nested loads can use the whole limit. The Get returns when the limit has room for the loader again.
//
// Waiting loaders cannot pile up: at each level of nesting, at most MaxLoads are in progress, whether they work or wait.
// A Limiter allows one more than its limit. For example, if the loader of pages gets users, a Limiter of 16 lets 17
// pages be in progress, and 17 loaders of pages and users work at once.
//
// More loaders can work at once in two cases. A nested Get whose context has ended returns as long as fewer than twice
// the limit are working, and after LoadTimeout in any case. And what a loader does on other goroutines while one of
// them waits in Get is not counted. A loader that holds a database connection during a nested Get keeps it, so the
// pool needs at least two connections more than the Limiter's limit. For each further level of nesting whose loaders hold
// a connection too, add the limit plus one.
//
// If the loader passes an unrelated context instead, outer loads can use up the limit, and then wait until LoadTimeout
// for inner loads that cannot start.
//
// If the load of a key needs that same key, directly or through other loaders that pass on their ctx, the nested Get
// returns an error.
type Loader[V any] func(ctx context.Context, key string) (v V, ttl time.Duration, err error)

// TTL returns a Loader that calls load, and caches every value for ttl:
//
//	users := peercache.New("users", peercache.TTL(time.Minute, db.User), nil)
//
// [Options].MaxTTL, an hour by default, shortens a longer ttl. If load returns [ErrNotFound], that answer is cached
// for Options.NotFoundTTL, and not for ttl. TTL panics if load is nil.
func TTL[V any](ttl time.Duration, load func(ctx context.Context, key string) (V, error)) Loader[V] {
	return KeyedTTL(ttl, load)
}

// TTLUntil returns the TTL for a value that expires at a given time, such as a token. Use it in a [Loader] or for
// [Cache.Set], instead of computing the TTL yourself: a result of 0 would mean [Options].MaxTTL, and an expired token
// would be served for an hour. If the time has come, or is the zero Time, TTLUntil returns a negative TTL, so that the
// value is not cached. For a lifetime in seconds, pass time.Now().Add(lifetime).
//
// If callers need the value to stay valid for a while after Get, subtract that time from expiry. Options.StaleFor
// serves a value beyond its TTL, so do not set it for such values.
func TTLUntil(expiry time.Time) time.Duration {
	if ttl := time.Until(expiry); ttl > 0 {
		return ttl
	}
	return -1
}
