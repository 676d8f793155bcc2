package cachetest

import (
	"context"
	"slices"
	"time"

	"github.com/peercache/peercache"
)

// This file creates a cache on every node of a cluster. Nodes can be added at any time, so the
// cluster keeps a "spec" for each cache: a recipe that it runs on the existing nodes at once, and
// on every later node when that node starts.

// A cacheSpec is a recipe for something that every node of a cluster has: a cache (cacheSpecOf),
// or the result of a function that was passed to Each (setUpSpec).
type cacheSpec interface {
	// isNamed reports whether the spec creates the cache with the given name.
	isNamed(name string) bool

	// start runs the recipe on node. It is called once for each node, in the order of their
	// indexes, with Cluster.mu held.
	start(node *peercache.Node)
}

// A cacheSpecOf is the cacheSpec for a cache of type C, which is a *peercache.Cache or a
// *peercache.Keyed.
type cacheSpecOf[C any] struct {
	name   string
	create func(opts *peercache.Options) C
	opts   peercache.Options

	// caches[i] is the cache of node i. It is guarded by Cluster.mu.
	caches []C
}

// Caches creates a cache on every node, including killed ones, and returns the caches in the order
// of the nodes: the cache at index i belongs to c.Node(i). A node that is added later gets the
// cache before it joins.
//
// To test both the node that loads a value and the nodes that receive it over the network, get the
// same key from every cache in the list.
//
// A second call with the same name creates nothing and ignores load and opts. It returns the
// current list, which includes the caches of the nodes that were added in the meantime. If the
// second call has a different key or value type, the test fails.
//
// As with [peercache.New], load and opts may be nil. Caches copies opts, and ignores its Node and
// Client fields. If load is nil, name the value type:
//
//	cachetest.Caches[[]byte](c, "pages", nil, nil)
func Caches[V any](c *Cluster, name string, load peercache.Loader[V], opts *peercache.Options) []*peercache.Cache[V] {
	c.tb.Helper()
	return getOrCreateCaches[V](c, name, false, opts, func(opts *peercache.Options) *peercache.Cache[V] {
		return peercache.New(name, countLoads(c, name, load), opts)
	})
}

// CachesBatch is like [Caches], but creates the caches with [peercache.NewBatch].
func CachesBatch[V any](c *Cluster, name string, load peercache.BatchLoader[V], opts *peercache.Options) []*peercache.Cache[V] {
	c.tb.Helper()
	return getOrCreateCaches[V](c, name, load == nil, opts, func(opts *peercache.Options) *peercache.Cache[V] {
		return peercache.NewBatch(name, countLoads(c, name, load), opts)
	})
}

// CachesKeyed is like [Caches], but creates the caches with [peercache.NewKeyed].
func CachesKeyed[K comparable, V any](c *Cluster, name string, load func(ctx context.Context, key K) (V, time.Duration, error),
	opts *peercache.Options,
) []*peercache.Keyed[K, V] {
	c.tb.Helper()
	return getOrCreateCaches[V](c, name, false, opts, func(opts *peercache.Options) *peercache.Keyed[K, V] {
		return peercache.NewKeyed(name, countLoads(c, name, load), opts)
	})
}

// CachesKeyedBatch is like [Caches], but creates the caches with [peercache.NewKeyedBatch].
func CachesKeyedBatch[K comparable, V any](c *Cluster, name string, load func(ctx context.Context, keys []K) (map[K]V, time.Duration, error),
	opts *peercache.Options,
) []*peercache.Keyed[K, V] {
	c.tb.Helper()
	return getOrCreateCaches[V](c, name, load == nil, opts, func(opts *peercache.Options) *peercache.Keyed[K, V] {
		return peercache.NewKeyedBatch(name, countLoads(c, name, load), opts)
	})
}

// countLoads wraps a loader of any kind so that c.loads counts its running calls. This lets the
// cleanup name the caches whose loads outlast the test. If load is nil, countLoads returns nil.
func countLoads[In, Out any](c *Cluster, name string, load func(context.Context, In) (Out, time.Duration, error),
) func(context.Context, In) (Out, time.Duration, error) {
	if load == nil {
		return nil
	}
	return func(ctx context.Context, in In) (Out, time.Duration, error) {
		c.loads.begin(name)
		defer c.loads.end(name)
		return load(ctx, in)
	}
}

// getOrCreateCaches implements Caches and its variants. It returns each node's cache with the given
// name. If the name is new, it first calls create for each node.
//
// lacksBatchLoader says that a batch variant got a nil loader. That fails the test only if the name
// is new, because later calls ignore the loader. V is used only in an error message.
func getOrCreateCaches[V, C any](c *Cluster, name string, lacksBatchLoader bool, opts *peercache.Options,
	create func(opts *peercache.Options) C,
) []C {
	c.tb.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, spec := range c.specs {
		if !spec.isNamed(name) {
			continue
		}
		typedSpec, ok := spec.(*cacheSpecOf[C])
		if !ok {
			c.tb.Fatalf("cachetest: cache %q already exists with a different key type, or with a value type other than %T: "+
				"use the same types or a different name", name, *new(V))
		}
		return slices.Clone(typedSpec.caches)
	}
	if lacksBatchLoader {
		c.tb.Fatalf("cachetest: cache %q needs a loader", name)
	}
	spec := &cacheSpecOf[C]{name: name, create: create}
	if opts != nil {
		spec.opts = *opts
	}
	c.addSpecLocked(spec)
	return slices.Clone(spec.caches)
}

// addSpecLocked runs spec on all existing nodes, and saves it for the nodes that are added later.
// c.mu must be held.
func (c *Cluster) addSpecLocked(spec cacheSpec) {
	for _, m := range c.members {
		spec.start(m.node)
	}
	c.specs = append(c.specs, spec)
}

func (s *cacheSpecOf[C]) isNamed(name string) bool { return s.name == name }

func (s *cacheSpecOf[C]) start(node *peercache.Node) {
	opts := s.opts
	opts.Node, opts.Client = node, nil
	s.caches = append(s.caches, s.create(&opts))
}
