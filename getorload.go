package peercache

import (
	"context"
	"fmt"
	"time"

	"github.com/peercache/peercache/internal/store"
)

// GetOrLoad returns the value of a key, and on a cache miss may call load to read it from the origin. Use it if the key cannot
// hold all that a load needs, such as the credentials of the request. Otherwise prefer a fixed [Loader]. GetOrLoad needs a cache
// that was created without a loader: in any other it returns an error.
//
//	users := peercache.New[User]("users", nil, opts)
//	u, err := users.GetOrLoad(ctx, id, func(ctx context.Context) (User, time.Duration, error) {
//		u, err := api.User(ctx, token, id)
//		return u, time.Minute, err
//	})
//
// Of all concurrent callers of a key in the whole cluster, one runs its function, and the others get that value. As with a loader,
// a load that overlaps a Remove or Set of the key cannot bring the old value back. load returns its value, TTL and "not found"
// as a Loader does.
//
// Since all callers get one caller's value, load is not a check of permissions, and must not read the uncommitted rows of a transaction.
// It must read the origin as it is when load is called: an earlier snapshot may be older than a Remove. The cache logs one warning
// if load takes a transaction from its context.
//
// Only key is protected against a concurrent Remove: if load calls Set for a second key, it can bring a removed value back.
// GetOrLoad is not a lock: two functions of a key can run at once, as after a Remove or during a deploy.
//
// # Where the function runs
//
// load runs on the goroutine that has called GetOrLoad, at most once, and never after GetOrLoad has returned. So it may use the
// request, a connection or local variables. It first waits for [Options].MaxLoads and Options.Limiter of this process. Do not hold
// a connection during the call if functions take theirs from the same pool: the callers that wait could hold all of them.
//
// Its context derives from ctx, also with Options.HideContext. It ends too after Options.LoadTimeout and at [Cache.Close], when the
// waiting callers get context.DeadlineExceeded or [ErrClosed]. A function that ignores its context holds only its own caller,
// who gets its result. The first function that runs for LoadTimeout causes a warning in the log. If load calls Get or GetOrLoad, it
// should pass on that context, as a Loader does.
//
// # What other callers get
//
// Other callers get only what the cache stores: a value, or "not found" with a TTL (see Options.NotFoundTTL). All else stays with the
// caller whose function has produced it: an error, a panic, "not found" without a TTL, and a value with a negative TTL or over
// 16 MiB. Then the function of another caller runs. After three such results in a row, or earlier if time is short, all waiting
// callers run their own functions, with the permits that other keys leave, and nothing is stored.
//
// If the functions of a key keep failing, only that first burst of callers runs them at once. Later callers take turns, one
// function at a time in the whole cluster, until one succeeds or no caller waits. A caller that has had no turn within
// Options.LoadTimeout gets [ErrOverloaded]. If the errors do not depend on the caller, set Options.ShareErrors: then all waiting
// callers get the error of one function.
//
// Another caller's function also runs if ctx ends while load is running, or if this process dies. The cache prefers the callers with
// the most time left. But a load that takes longer than every caller waits never fills the cache.
//
// [Cache.Get] waits for a function that is running, and gets its value or a miss. Options.StaleFor, Options.ErrorTTL and Verify have no
// effect, because they need a function that can run without a caller.
//
// Do not wrap GetOrLoad in a singleflight of your own. A caller that comes after a Remove would join an earlier call there, and get the
// removed value.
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
