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
// The cache calls it once for a key, however many callers wait, and concurrently for different keys. In a cluster, it
// runs in the process that owns the key. So every process needs the same loader, and everything that decides the value,
// such as a tenant, must be part of the key.
//
//   - A value is cached for ttl. A ttl of 0 means [Options].MaxTTL, which is also the upper limit (an hour by default).
//   - [ErrNotFound] says that the key has no value. That answer is cached for ttl, or for Options.NotFoundTTL if ttl is
//     0 (negative caching).
//   - With a negative ttl, the waiting callers get the result, and it is not cached.
//   - Any other error goes to all waiting callers, and by default is not cached. A panic reaches them as a
//     [*PanicError].
//
// ctx is canceled after Options.LoadTimeout, but not when callers give up, because the next caller will want the value
// too. Do not use its request-scoped values, such as a user or a transaction. ctx has them [only sometimes], and a
// transaction's uncommitted rows would be cached for the whole cluster. Options.HideContext hides these values.
//
// A loader may call Get or GetMany on any cache, and must pass on ctx. Otherwise [nested loads] can block each other
// until LoadTimeout.
//
// [The reference] has the exact rules.
//
// [only sometimes]: https://github.com/peercache/peercache/blob/main/docs/reference/loading.md#the-context-of-a-loader
// [nested loads]: https://github.com/peercache/peercache/blob/main/docs/reference/loading.md#nested-loads
// [The reference]: https://github.com/peercache/peercache/blob/main/docs/reference/loading.md#loaders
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
// serves a value beyond its TTL, so do not set it for values that must not be used after expiry.
func TTLUntil(expiry time.Time) time.Duration {
	if ttl := time.Until(expiry); ttl > 0 {
		return ttl
	}
	return -1
}
