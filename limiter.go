package peercache

import "github.com/peercache/peercache/internal/admission"

// A Limiter limits how many loaders of several caches run at once in this process. Use one when the caches read from
// the same database, and set its limit to the size of the connection pool, minus the connections that the rest of your
// service needs:
//
//	db.SetMaxOpenConns(20)
//	limiter := peercache.NewLimiter(16)
//	users := peercache.New("users", loadUser, &peercache.Options{Limiter: limiter})
//	orders := peercache.New("orders", loadOrder, &peercache.Options{Limiter: limiter})
//
// The caches [share the limit], so a cache that is flooded with misses does not starve the others. Waiting and
// [ErrOverloaded] work as for [Options].MaxLoads, which still limits each cache. If loaders call Get, their
// [nested loads] can exceed the limit, and may need a larger pool.
//
// A Limiter is safe for concurrent use, and needs no Close.
//
// [share the limit]: https://github.com/peercache/peercache/blob/main/docs/reference/api.md#limiter
// [nested loads]: https://github.com/peercache/peercache/blob/main/docs/reference/loading.md#nested-loads
type Limiter struct{ pool *admission.Pool }

// NewLimiter returns a Limiter that lets at most maxLoads loader calls run at once. A call of a batch loader counts as
// one. With 0 or a negative number there is no limit, as in sql.DB.SetMaxOpenConns.
func NewLimiter(maxLoads int) *Limiter { return &Limiter{admission.NewPool(maxLoads)} }
