package peercache

import (
	"context"
	"fmt"
	"time"

	"github.com/peercache/peercache/internal/store"
)

// GetOrLoad returns the value of a key, and on a cache miss may call load to read it from the origin. Use it if the key
// cannot hold everything that a load needs, such as the credentials of the request. Otherwise prefer a [Loader].
// GetOrLoad returns an error if the cache has a loader, or if load is nil.
//
//	users := peercache.New[User]("users", nil, opts)
//	u, err := users.GetOrLoad(ctx, id, func(ctx context.Context) (User, time.Duration, error) {
//		u, err := api.User(ctx, token, id)
//		return u, time.Minute, err
//	})
//
// Of all concurrent callers of a key in the cluster, one runs its function, and the others get that value. So load must
// not check permissions. [The guide] explains this and other mistakes.
//
// A second function of a key can start while the first is still running: when the first caller gives up, after a
// Remove, during a deploy, or when a process fails.
//
// # The function
//
// load returns a value, a TTL and "not found" as a Loader does. It runs on its caller's goroutine, at most once, and
// never after GetOrLoad has returned. Its context derives from ctx, even with [Options].HideContext, and also ends
// after Options.LoadTimeout and at Close. load must pass on that context, and not the request's, to [Changed] and to a
// nested Get or GetOrLoad. The cache logs one warning when a function first runs for LoadTimeout, and one when a
// function takes a transaction from its context.
//
// load counts against Options.MaxLoads and the [Limiter] of this process, whichever process owns the key. If these
// limits refuse it, the function of a caller in another process runs. If there is none, the callers get
// [ErrOverloaded].
//
// # What the other callers get
//
// A caller whose function runs gets whatever that function returns, however long it takes, or its panic. The callers
// that wait for it get only what the cache stores: a value, or "not found" with a TTL. Otherwise:
//
//   - If the function fails, panics, or returns a result that is not stored, another caller runs its function. See also
//     Options.ShareErrors.
//   - If the context of the function's caller ends, another caller runs its function at once. The same happens if that
//     caller's process is killed, or has been silent for 300 ms.
//   - If the function still runs after LoadTimeout, the waiting callers get context.DeadlineExceeded.
//   - If the cache is closed in the function's process, a caller in another process runs its function.
//   - If the key is set or removed meanwhile, the function's value goes only to the callers that came before the
//     change.
//
// A process that is joining or has left still gets the values that the cluster has, but for a missing key each of its
// callers may run its own function.
//
// # A key that keeps failing
//
// After three results in a row that are not stored, each waiting caller runs its own function, and these results are
// not stored either. That begins sooner if the results are slow: after two that have taken a second or a quarter of a
// caller's timeout, and after one that has taken LoadTimeout.
//
// At most 16 of these functions run or wait for a permit at once, for a key in each process. They leave a third of the
// limit on loads to other keys, rounded down. A caller that cannot start within a second, or within half of its
// remaining time, gets ErrOverloaded. A call that is nested in another load is exempt, or outer loads could wait for
// each other. The guide has [the prices] of this rule.
//
// # A value with a negative TTL
//
// A value with a negative TTL goes only to the caller of its function. The callers take turns and then run their own
// functions as above, but the value is not a failure. While the last function of a key in this process has returned
// such a value, the key may exceed the bound of 16, until all keys together use two thirds of the limit on loads: 171
// functions by default. The same holds for a value that is too large to store. The keys of all caches that share a
// [Limiter] count together. Keys that come later still get their 16, so several of them can fill the limit until the
// first functions have ended.
//
// The bound of 16 applies until the first function of the key has ended in this process, and again after an error, a
// panic, "not found", or the end of a running function's context. A process remembers the last result of up to 256 keys
// that have no callers.
//
// [The guide]: https://github.com/peercache/peercache/blob/main/docs/migrating/get-set.md#mistakes-to-avoid
// [the prices]: https://github.com/peercache/peercache/blob/main/docs/migrating/get-set.md#a-key-that-keeps-failing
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
