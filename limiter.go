package peercache

import "github.com/peercache/peercache/internal/admission"

// A Limiter limits how many loaders of several caches run at once in this process. Use one when the caches read from
// the same database. The manual says [how to choose its limit].
//
//	db.SetMaxOpenConns(20)
//	limiter := peercache.NewLimiter(16)
//	users := peercache.New("users", loadUser, &peercache.Options{Node: node, Limiter: limiter})
//	orders := peercache.New("orders", loadOrder, &peercache.Options{Node: node, Limiter: limiter})
//
// One cache may use the whole limit while the other caches have nothing to load. When loads have to wait, the cache
// with the fewest working loaders goes next, so a cache that is flooded with misses does not starve the others. Waiting
// works as for [Options].MaxLoads.
//
// A Limiter is safe for concurrent use, and needs no Close.
//
// # Loaders that call Get
//
// Loaders that wait for a nested Get (see [Loader]) cannot pile up. At each level of nesting, a Limiter lets one loader
// more than its limit have begun and not yet returned. For example, suppose that the loader of pages gets users. With a
// Limiter of 16, up to 17 loaders of pages may have begun. Of all loaders of both caches, up to 17 work at once, and
// the others wait.
//
// So if loaders hold a database connection during a nested Get, the pool needs at least two connections more than the
// limit. For each further level whose loaders also hold a connection, add the limit plus one.
//
// If nested Gets time out or are canceled, more loaders can work at once than a Limiter or [Options].MaxLoads allows.
// Such a Get returns as long as fewer than twice the limit are working. After LoadTimeout it returns in any case, and
// its loader goes on with a context that has ended.
//
// [how to choose its limit]: https://github.com/peercache/peercache/blob/main/docs/service.md#several-caches-one-limit
type Limiter struct{ pool *admission.Pool }

// NewLimiter returns a Limiter that lets at most maxLoads loader calls run at once. With 0 or a negative number there
// is no limit, as in sql.DB.SetMaxOpenConns.
func NewLimiter(maxLoads int) *Limiter { return &Limiter{admission.NewPool(maxLoads)} }
