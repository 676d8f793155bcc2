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
// One cache may use the whole limit while the others have nothing to load. When loads have to wait, the cache with the fewest
// working loaders goes next, so a cache that is flooded with misses does not starve the others. Waiting and [ErrOverloaded] work as
// for [Options].MaxLoads, which still limits each cache.
//
// A loader that waits for a nested Get lends its share of the limit to other loads. The limit can then be exceeded by one load, or
// twofold if such loaders give up waiting: see [Loader].
//
// A Limiter is safe for concurrent use, and needs no Close.
type Limiter struct{ pool *admission.Pool }

// NewLimiter returns a Limiter that lets at most maxLoads loader calls run at once. A call of a batch loader counts as
// one. With 0 or a negative number there is no limit, as in sql.DB.SetMaxOpenConns.
func NewLimiter(maxLoads int) *Limiter { return &Limiter{admission.NewPool(maxLoads)} }
