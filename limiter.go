package peercache

import "github.com/peercache/peercache/internal/admission"

// A Limiter limits how many loaders run at once in this process, across several caches. Use one
// when the caches read from the same database. See the manual for [how to choose its limit].
//
//	db.SetMaxOpenConns(20)
//	limiter := peercache.NewLimiter(16)
//	users := peercache.New("users", loadUser, &peercache.Options{Node: node, Limiter: limiter})
//	orders := peercache.New("orders", loadOrder, &peercache.Options{Node: node, Limiter: limiter})
//
// One cache may use the whole limit while the other caches have nothing to load. When loads have to
// wait, the cache with the fewest working loaders goes next, so a cache that is flooded with misses
// does not starve the others. Loads wait in the same way as for [Options].MaxLoads.
//
// A Limiter is safe for concurrent use, and needs no Close.
//
// # Loaders that call Get
//
// A loader may itself call Get, and does not count as working while it waits for that nested Get
// (see [Loader]). To keep such waiting loaders from piling up, a Limiter also bounds the loaders
// that have started and not yet returned: at each level of nesting, it allows one more than its
// limit. With a Limiter of 16 and two levels, up to 17 loaders in all can work at once.
//
// If loaders hold a database connection during a nested Get, the connection pool therefore needs at
// least two more connections than the limit. For each further level of nesting whose loaders also
// hold a connection, add the limit plus one.
//
// If nested Gets time out or are canceled, more loaders can work at once than a Limiter or
// [Options].MaxLoads allows. Such a Get returns to its loader as long as the number of working
// loaders is below twice the limit. After LoadTimeout it returns in any case, and its loader
// continues with a context that has ended.
//
// [how to choose its limit]: https://github.com/peercache/peercache/blob/main/docs/service.md#several-caches-one-limit
type Limiter struct{ pool *admission.Pool }

// NewLimiter returns a Limiter that lets at most maxLoads loader calls run at once. If maxLoads is
// 0 or negative, there is no limit, as with sql.DB.SetMaxOpenConns.
func NewLimiter(maxLoads int) *Limiter { return &Limiter{admission.NewPool(maxLoads)} }
