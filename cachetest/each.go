package cachetest

import "github.com/peercache/peercache"

// Each calls setUp once for every node of the cluster. A node that is added later gets its call before it joins. Each
// returns a function that gives setUp's result for the i-th node:
//
//	service := cachetest.Each(c, func(node *peercache.Node) *Service { return NewService(db, node) })
//	u, err := service(0).User(ctx, "gopher")
//
// Use it for a service that creates its caches itself, and for loaders that read other caches of their own node. setUp
// must not call the cluster's methods.
func Each[S any](c *Cluster, setUp func(node *peercache.Node) S) func(i int) S {
	c.tb.Helper()
	spec := &setUpSpec[S]{setUp: setUp}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.addLocked(spec)
	return func(i int) S {
		c.tb.Helper()
		c.member(i) // which checks the index
		c.mu.Lock()
		defer c.mu.Unlock()
		return spec.results[i]
	}
}

// A setUpSpec is the spec of a call of Each. The cluster's mutex guards results.
type setUpSpec[S any] struct {
	setUp   func(node *peercache.Node) S
	results []S
}

func (*setUpSpec[S]) isNamed(string) bool { return false }

func (s *setUpSpec[S]) start(node *peercache.Node) { s.results = append(s.results, s.setUp(node)) }
