package engine

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/admission"
	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/wire"
)

// A loader may get other keys, of its own cache or of others: that is a nested load. The loader's context has its loaderCall, so
// that the Get finds it there. This has three effects:
//
//   - While the loader waits for the other keys, it lends its permit of MaxLoads to the next load.
//   - Each nested load knows the outer loads that wait for it, also those of other processes. So a key that needs itself fails
//     at once. Only if several callers start the loads of a cycle at the same time do these wait for each other, until
//     LoadTimeout. They hold no permits.
//   - What the loader makes of an old value is trusted no longer than that value: see [store.Inputs].

// maxNested bounds how many loads wait for each other in a row. It ends a loader that needs new keys forever (arbitrary: deeper
// than folders are).
const maxNested = 256

// A loaderCall is one call of the user's loader, for one key or, of a batch loader, for many. The methods that a Get calls do
// nothing on nil, which stands for a caller that is no loader.
type loaderCall struct {
	context.Context // has the values for the loader. The loaderCall adds itself to them, which saves an allocation

	ctx       context.Context // the loader's: the loaderCall with the deadline of LoadTimeout
	loader    *loader
	batch     *admission.Batch
	isChanged bool        // see Changed; set before the user's function runs
	hasWaited atomic.Bool // for other keys
	inputs    store.Inputs
}

// A loaderCallKey is the key of a loaderCall in the context of its loader.
type loaderCallKey struct{}

// newLoaderCall returns the call for a batch, and the function that ends its context.
func (l *loader) newLoaderCall(b *admission.Batch) (c *loaderCall, cancel func()) {
	values, mixesCallers := b.Context()
	if mixesCallers {
		values = l.tracer.only(values)
	}
	c = &loaderCall{Context: values, loader: l, batch: b}
	c.ctx, cancel = context.WithTimeout(c, l.cfg.LoadTimeout)
	return c, cancel
}

// Value implements [context.Context].
func (c *loaderCall) Value(key any) any {
	if key == (loaderCallKey{}) {
		return c
	}
	return c.Context.Value(key)
}

// loaderCallOf returns the call whose loader has this context, or one from which it is derived. It returns nil if there is none,
// or if that loader has returned.
func loaderCallOf(ctx context.Context) *loaderCall {
	if c, _ := ctx.Value(loaderCallKey{}).(*loaderCall); c != nil && !c.batch.IsDone() {
		return c
	}
	return nil
}

// Changed reports whether ctx is that of a loader, one of whose keys was invalidated within OriginLag before its call.
func Changed(ctx context.Context) bool {
	c, _ := ctx.Value(loaderCallKey{}).(*loaderCall)
	return c != nil && c.isChanged
}

// OnlyVerifies reports whether ctx is that of a loader whose results are only compared. Tests tell such loads apart.
func OnlyVerifies(ctx context.Context) bool {
	c := loaderCallOf(ctx)
	return c != nil && !slices.ContainsFunc(c.batch.Loads(), func(load admission.Load) bool {
		return !callOf(load).Verifies() || callOf(load).HasFollowers()
	})
}

// outerLoads identifies the loads that wait for a call which this loader starts: its own outer loads, and then itself. A batch of
// several keys has the identity 0, because it is unknown which of its keys needs the value.
func (c *loaderCall) outerLoads() []uint64 {
	if c == nil {
		return nil
	}
	loads := c.batch.Loads()
	var self uint64
	if len(loads) == 1 {
		self = c.loader.identify(loads[0].Key())
	}
	return append(slices.Clip(callOf(loads[0]).OuterLoads()), self)
}

// lendPermit gives the permit of the call to the next load, because its loader is about to wait for other keys.
func (c *loaderCall) lendPermit() {
	if c == nil {
		return
	}
	if c.loader.cfg.Batch && !c.hasWaited.Swap(true) {
		c.startFollowers()
	}
	c.loader.admission.Lend(c.batch)
}

// startFollowers starts a load for each loader that follows this call. It may be one that this call's loader is about to wait for:
// see [store.Caller].
func (c *loaderCall) startFollowers() {
	for _, load := range c.batch.Loads() {
		for _, follower := range callOf(load).ReleaseFollowers() {
			b := admission.NewBatch(c.ctx, 1, true)
			b.Add(follower)
			c.loader.admission.Submit(b)
		}
	}
}

// reclaimPermit undoes lendPermit. It waits for a permit even if the context of the nested Get has ended, because the loader would
// go on working. If the loader's own context ends first, it returns that error.
func (c *loaderCall) reclaimPermit() error {
	if c == nil {
		return nil
	}
	return c.loader.admission.Reclaim(c.ctx, c.batch)
}

// noteInput tells the loader of ctx, if there is one, of the result of its Get.
func (n *namedStore) noteInput(ctx context.Context, r *store.Result) {
	if n.store.TracksInputs() && r.Failure() == nil {
		if c := loaderCallOf(ctx); c != nil {
			c.inputs.Note(n.store, &r.Entry)
		}
	}
}

// howToJoin describes a caller for which these loads wait, and that gets one key or many.
func (n *namedStore) howToJoin(outerLoads []uint64, many bool) store.How {
	how := store.How{OuterLoads: outerLoads}
	switch {
	case !n.cfg.Batch || len(outerLoads) == 0:
	case many:
		how.Caller = store.LoaderGetMany
	default:
		how.Caller = store.LoaderGet
	}
	return how
}

// checkNested returns an error for a key whose load would wait for itself, or for which too many loads wait.
func (n *namedStore) checkNested(outerLoads []uint64, key string) error {
	switch {
	case len(outerLoads) == 0:
		return nil
	case len(outerLoads) >= maxNested: // first, because a peer may send any number
		return fmt.Errorf("peercache: %d loads wait for each other, the last one for key %s of cache %s", len(outerLoads), wire.Quote(key), n.cfg.Name)
	case slices.Contains(outerLoads, n.identify(key)):
		return fmt.Errorf("peercache: the loader of cache %s needs the value of key %s to load that key", n.cfg.Name, wire.Quote(key))
	}
	return nil
}

// identify returns a number for the load of a key of this cache, the same in all processes of the cluster.
func (n *namedStore) identify(key string) uint64 { return consistenthash.Hash(n.cfg.Identity, key) }
