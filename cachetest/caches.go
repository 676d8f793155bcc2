package cachetest

import (
	"context"
	"slices"
	"time"

	"github.com/peercache/peercache"
)

// A cacheSpec describes caches that every node of a cluster has.
type cacheSpec interface {
	isNamed(name string) bool
	start(node *peercache.Node)
}

// A cacheSpecOf is the cacheSpec of caches of type C: a *Cache or a *Keyed. The
// cluster's mutex guards caches.
type cacheSpecOf[C any] struct {
	name   string
	create func(opts *peercache.Options) C
	opts   peercache.Options
	caches []C
}

// Caches creates a cache on every node, including killed ones, and returns the
// caches in the order of the nodes: caches[i] belongs to Node(i). A node that
// is added later gets the cache before it joins.
//
// A second call with the same name creates nothing and ignores load and opts:
// it returns the current list, which includes the caches of nodes added since.
// The same name with another type of keys or values fails the test.
//
// load may be nil, as for [peercache.New]. opts may be nil. It is copied, and
// its Node and Client are ignored.
func Caches[V any](c *Cluster, name string, load peercache.Loader[V], opts *peercache.Options) []*peercache.Cache[V] {
	c.tb.Helper()
	return caches[V](c, name, false, opts, func(opts *peercache.Options) *peercache.Cache[V] {
		return peercache.New(name, watched(c, name, load), opts)
	})
}

// CachesBatch is like [Caches], but creates the caches with
// [peercache.NewBatch].
func CachesBatch[V any](c *Cluster, name string, load peercache.BatchLoader[V], opts *peercache.Options) []*peercache.Cache[V] {
	c.tb.Helper()
	return caches[V](c, name, load == nil, opts, func(opts *peercache.Options) *peercache.Cache[V] {
		return peercache.NewBatch(name, watched(c, name, load), opts)
	})
}

// CachesKeyed is like [Caches], but creates the caches with
// [peercache.NewKeyed].
func CachesKeyed[K comparable, V any](c *Cluster, name string, load func(ctx context.Context, key K) (V, time.Duration, error),
	opts *peercache.Options,
) []*peercache.Keyed[K, V] {
	c.tb.Helper()
	return caches[V](c, name, false, opts, func(opts *peercache.Options) *peercache.Keyed[K, V] {
		return peercache.NewKeyed(name, watched(c, name, load), opts)
	})
}

// CachesKeyedBatch is like [Caches], but creates the caches with
// [peercache.NewKeyedBatch].
func CachesKeyedBatch[K comparable, V any](c *Cluster, name string, load func(ctx context.Context, keys []K) (map[K]V, time.Duration, error),
	opts *peercache.Options,
) []*peercache.Keyed[K, V] {
	c.tb.Helper()
	return caches[V](c, name, load == nil, opts, func(opts *peercache.Options) *peercache.Keyed[K, V] {
		return peercache.NewKeyedBatch(name, watched(c, name, load), opts)
	})
}

// watched returns a loader of any kind whose calls the cluster knows of, so that
// it can name those that outlast the test. It returns nil for nil.
func watched[In, Out any](c *Cluster, name string, load func(context.Context, In) (Out, time.Duration, error),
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

// caches is the common part of Caches and its variants.
func caches[V, C any](c *Cluster, name string, lacksBatchLoader bool, opts *peercache.Options, create func(opts *peercache.Options) C) []C {
	c.tb.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, spec := range c.specs {
		if !spec.isNamed(name) {
			continue
		}
		p, ok := spec.(*cacheSpecOf[C])
		if !ok {
			c.tb.Fatalf("cachetest: cache %q has another type of keys, or values of another type than %T", name, *new(V))
		}
		return slices.Clone(p.caches)
	}
	if lacksBatchLoader {
		c.tb.Fatalf("cachetest: cache %q needs a loader", name)
	}
	p := &cacheSpecOf[C]{name: name, create: create}
	if opts != nil {
		p.opts = *opts
	}
	c.addLocked(p)
	return slices.Clone(p.caches)
}

// addLocked starts a spec on all present nodes, and keeps it for later ones.
func (c *Cluster) addLocked(spec cacheSpec) {
	for _, m := range c.members {
		spec.start(m.node)
	}
	c.specs = append(c.specs, spec)
}

func (p *cacheSpecOf[C]) isNamed(name string) bool { return p.name == name }

func (p *cacheSpecOf[C]) start(node *peercache.Node) {
	opts := p.opts
	opts.Node, opts.Client = node, nil
	p.caches = append(p.caches, p.create(&opts))
}
