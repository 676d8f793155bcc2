package peercache

import (
	"context"

	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/manyerrors"
)

// Freshness up to the origin: for origins that lag, and for changes that lack their Remove. docs/freshness.md tells
// the whole chain.

// Changed tells a loader that its key has changed so recently that a read replica of the database may still have the
// old value. A loader that then reads from the primary never caches an old value:
//
//	if peercache.Changed(ctx) {
//		return primary.User(ctx, id)
//	}
//	return replica.User(ctx, id)
//
// ctx must be the context of the loader or of a function of [Cache.GetOrLoad], or derived from it.
// Changed reports whether the key was set or removed less than [Options].OriginLag before the loader was called. In a
// [BatchLoader], it reports whether any of the keys was. Without OriginLag it always returns false.
//
// Changed also returns true whenever this process cannot know what has changed: for OriginLag after a cache with a
// node was created, for OriginLag after the cache emptied itself because it had missed removals, and while the node
// is joining a cluster or has left it.
func Changed(ctx context.Context) bool { return engine.Changed(ctx) }

// Verify finds cached values that are out of date. It loads keys again, and returns those whose cached value differs
// from the origin's, sorted. Call it at the end of a test: each key that it returns shows a write that was not
// followed by a Remove. To check continuously in production, set [Options].VerifyEvery.
//
// Verify checks only keys that are in this process's memory, including local copies and "not found" answers. If no
// keys are given, it checks all of those. It skips stale entries, and entries that are removed while it runs. It
// changes no entry.
//
// The loader runs in this process, within Options.MaxLoads and Options.Limiter, and gets no values of ctx except the
// trace. The error joins one [*PeerError] for each key that could not be loaded. All other keys are still compared.
//
// Verify compares the parts of a value that are serialized, by content, so the order of a map makes no difference. It
// logs the fields that differ, at the level Info. If only the order of a slice differs, Verify loads the key up to 32
// more times, and reports the key only if all these loads return the same order.
//
// Verify also finds a value that a caller has modified by mistake, because it reads the same value that Get returns.
// For that reason, modifying a value while Verify runs is a data race. In a cache without a node, such a value shows
// only as a difference from the origin.
//
// In a cache without a loader, Verify finds only values that a caller has modified, and only if the cache has a node.
//
// A value also differs, harmlessly, between a write and its Remove, and during Options.OriginLag. Verify reports such
// keys, and VerifyEvery does not.
func (c *Cache[V]) Verify(ctx context.Context, keys ...string) (differing []string, err error) {
	differing, errs := c.verifier.Verify(ctx, keys)
	return differing, manyerrors.Join(errs)
}
