package peercache

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/wire"
)

// Nested loads: a loader gets other keys, of this cache or of others. Its context has the call, so
// that a Get finds it there.
//
// A call holds one of the MaxLoads places only while its loader works. While the loader waits for
// other keys, the next call gets the place. Otherwise calls would hold all places and wait for others
// that need one. Nested loads go before all others, and are not shed because of a long queue: a load
// that has begun should end.
//
// Each nested load knows the keys whose loads wait for it, also those of other processes. So a key
// that needs itself fails at once. Only if several callers start the loads of a cycle at the same
// time, these wait for each other until LoadTimeout. They hold no places.

// maxNested bounds how many loads wait for each other in a row. It ends a loader that needs new
// keys forever (arbitrary: deeper than folders are).
const maxNested = 256

// A callKey is the key of a loader's call in its context.
type callKey struct{}

// callOf returns the call whose loader has this context, or one made from it. It returns nil if
// there is none, or if the loader has returned.
func callOf(ctx context.Context) *call {
	if c, _ := ctx.Value(callKey{}).(*call); c != nil && !c.returned.Load() {
		return c
	}
	return nil
}

// within returns the loads that wait for a load that c's loader starts, as wire.Get has them. It
// returns nil if c is nil.
func (c *call) within() []uint64 {
	if c == nil {
		return nil
	}
	var last uint64
	if len(c.flights) == 1 {
		last = c.engine.identify(c.flights[0].key)
	}
	return append(slices.Clip(c.flights[0].within), last)
}

// newIdentity returns the seed for identify. It differs between caches that may load from each other
// though they have the same name: those of two clusters, and those without a node.
func newIdentity(name string, n *Node) uint64 {
	if n == nil {
		return rand.Uint64()
	}
	return consistenthash.Seed(n.opts.Cluster + "/" + name)
}

// identify returns a number for a key of this cache, the same in all processes of the cluster.
func (e *engine) identify(key string) uint64 { return consistenthash.Hash(e.identity, key) }

// checkNested returns an error for a key whose load would wait for itself, or for too many others.
func (e *engine) checkNested(within []uint64, key string) error {
	switch {
	case len(within) == 0:
		return nil
	case len(within) >= maxNested: // first, because a peer may send any number
		return fmt.Errorf("peercache: %d loads wait for each other, the last one for key %s of cache %s", len(within), wire.Quote(key), e.name)
	case slices.Contains(within, e.identify(key)):
		return fmt.Errorf("peercache: the loader of cache %s needs the value of key %s to load that key", e.name, wire.Quote(key))
	}
	return nil
}

// lendPlace gives the place of a call to the next one, because its loader waits for other keys. It
// does nothing if c is nil.
func (c *call) lendPlace() {
	if c == nil {
		return
	}
	if c.engine.batch && !c.waited.Swap(true) {
		c.releaseFollowers()
	}
	c.engine.admission.lend(c)
}

// takePlace undoes lendPlace, also if other goroutines of the loader still wait. It waits for a place,
// also if the context of the Get has ended: the loader would go on working. If the loader's own context
// ends first, it returns that error.
func (c *call) takePlace() error {
	if c == nil {
		return nil
	}
	return c.engine.admission.resume(c)
}
