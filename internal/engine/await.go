package engine

import (
	"context"
	"errors"
	"maps"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/store"
)

// A waiter is one caller that waits for the calls of its keys. Most just wait until each has ended. Two events make a waiter act:
//
//   - The caller is a loader, and its own load has become deeper, because a more deeply nested loader has joined it. The calls that
//     the caller waits for have to become deeper too, or they might never get a permit. A load in this process is told so. For a
//     fetch, the waiter joins the key again, which tells the owner by a new request.
//   - The answer to a fetch is from an OriginLag that had ended when the caller came. The waiter joins the key again.
type waiter struct {
	path     *missPath
	loader   *loaderCall     // nil unless a loader has called Get
	how      store.How       // with which the caller joins calls
	deepened <-chan struct{} // is closed when how.OuterLoads is out of date
	came     int64           // by package clock, in a cache with an OriginLag
}

// newWaiter returns the waiter for a caller that is about to join the calls of one key or of many.
func (m *missPath) newWaiter(ctx context.Context, many bool) waiter {
	w := waiter{path: m, loader: loaderCallOf(ctx)}
	var outerLoads []uint64
	outerLoads, w.deepened = w.loader.outerLoads()
	if w.how = m.howToJoin(outerLoads, many); m.cfg.OriginLag > 0 {
		w.came = clock.Now()
	}
	return w
}

// justWaits reports whether neither event can happen for a call.
func (w *waiter) justWaits(c *store.Call, isNew bool) bool {
	return w.loader == nil && (isNew || c.IsLoad() || w.path.cfg.OriginLag == 0)
}

// awaitOne is awaitAll for one call, and sets dst to its result.
func (w waiter) awaitOne(ctx context.Context, key string, c *store.Call, dst *store.Result) {
	results := make(map[string]store.Result, 1)
	w.awaitAll(ctx, map[string]*store.Call{key: c}, results)
	*dst = results[key]
}

// awaitAll waits for calls that are running, and adds their results to results.
func (w *waiter) awaitAll(ctx context.Context, calls map[string]*store.Call, results map[string]store.Result) {
	for len(calls) > 0 {
		w.loader.beforeWait()
		if w.loader != nil {
			w.path.loader.deepen(maps.Values(calls))
		}
		open := make(map[string]*store.Call)
		for key, c := range calls {
			switch hasEnded := c.WaitUnless(ctx, w.deepened); {
			case hasEnded && !w.mustAskAgain(c):
				results[key] = c.Result()
			case ctx.Err() != nil:
				results[key] = store.Result{Err: ctx.Err()}
			default:
				open[key] = c
			}
		}
		calls = w.renew(ctx, open, results)
	}
}

// mustAskAgain reports whether the result of a call is too old for the caller. That the owner is overloaded or too slow is no
// answer of the origin, and to ask again would double the caller's wait.
func (w *waiter) mustAskAgain(c *store.Call) bool {
	if !c.IsTooOldFor(w.came) {
		return false
	}
	r := c.Result()
	return !errors.Is(r.Err, ErrOverloaded) && !errors.Is(r.Err, context.DeadlineExceeded)
}

// renew returns the calls to wait for in place of those that have not given the caller a result. Keys that fail are added to results.
func (w *waiter) renew(ctx context.Context, calls map[string]*store.Call, results map[string]store.Result) map[string]*store.Call {
	if len(calls) == 0 {
		return nil
	}
	m := w.path
	w.how.OuterLoads, w.deepened = w.loader.outerLoads()
	renewed := make(map[string]*store.Call, len(calls))
	var toRun newCalls
	for key, c := range calls {
		var owner string
		var isNew bool
		var err error
		if !c.IsLoad() {
			c, owner, isNew, err = m.join(ctx, key, w.how)
		} else if err = m.checkNested(w.how.OuterLoads, key); err == nil {
			c.NestIn(w.how.OuterLoads)
		}
		if err != nil {
			results[key] = store.Result{Err: err}
			continue
		}
		if renewed[key] = c; isNew {
			toRun.add(c, owner)
		}
	}
	m.run(ctx, &toRun)
	return renewed
}
