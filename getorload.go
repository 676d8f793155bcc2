package peercache

import (
	"context"
	"fmt"
	"time"

	"github.com/peercache/peercache/internal/store"
)

// GetOrLoad returns the value of a key, and on a cache miss may call load to read it from the origin. Use it if the key
// cannot hold everything that a load needs, such as the credentials of the request. Otherwise prefer a [Loader].
// GetOrLoad returns an error if the cache has a loader.
//
//	users := peercache.New[User]("users", nil, opts)
//	u, err := users.GetOrLoad(ctx, id, func(ctx context.Context) (User, time.Duration, error) {
//		u, err := api.User(ctx, token, id)
//		return u, time.Minute, err
//	})
//
// Of all concurrent callers of a key in the cluster, one runs its function, and the others get that value. load returns
// a value, a TTL and "not found" as a Loader does. It runs on its caller's goroutine, at most once, and never after
// GetOrLoad has returned. Its context derives from ctx, and also ends after [Options].LoadTimeout.
//
// If load fails, only its caller gets the error, and the next waiting caller runs its own function. To give the error
// to all waiting callers, set Options.ShareErrors. [The reference] says what each caller gets in every case.
//
// Avoid [these mistakes]:
//
//   - Do not check permissions in load, or read through a transaction. All callers get its value.
//   - Do not return a value that you read earlier, call Set in load, or wrap GetOrLoad in a singleflight. Each of these
//     can bring back a removed value.
//   - Do not hold a pooled connection during the call if load uses the same pool. The waiting callers can exhaust it.
//   - Do not use GetOrLoad as a lock. Two functions of a key can run at once.
//
// [The reference]: https://github.com/peercache/peercache/blob/main/docs/reference/loading.md#getorload
// [these mistakes]: https://github.com/peercache/peercache/blob/main/docs/getorload.md#mistakes-to-avoid
func (c *Cache[V]) GetOrLoad(ctx context.Context, key string, load func(context.Context) (V, time.Duration, error)) (v V, _ error) {
	if c.atCall == nil || load == nil {
		return v, c.misusedGetOrLoad()
	}
	bytes, decoded, found := c.store.Find(key)
	if found == store.Hit {
		return c.codec.Unpack(bytes, decoded)
	}
	return c.loadInFlight(ctx, key, found, load)
}

// misusedGetOrLoad returns the error for a cache with a loader, or else for a nil function. A cache hit returns it too, so that the
// first test shows the mistake.
func (c *Cache[V]) misusedGetOrLoad() error {
	if c.atCall == nil {
		return fmt.Errorf("peercache: GetOrLoad in cache %s, which has a loader: call Get, or create the cache with a nil loader", c.Name())
	}
	return fmt.Errorf("peercache: GetOrLoad in cache %s with a nil function: to read without loading, call Get", c.Name())
}
