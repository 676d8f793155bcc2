package status

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/peercache/peercache/internal/report"
)

// This file finds a process whose loads are far slower than the loads of its peers, as with an exhausted pool of connections. The
// median of the cluster hides such a process, although it may fail its whole share of the misses. The verdict names it, but not as
// a problem: it may merely own the few expensive keys of a cache.

const (
	// slowProcessLoads is below a second, because a function of GetOrLoad ends at its caller's deadline, which is often a second.
	slowProcessLoads = 500 * time.Millisecond

	// fewestCompared is how many calls each side needs. If a quarter of the keys are slow everywhere, a process has 8 slow calls in
	// a row once in 65,000 times.
	fewestCompared = 8
)

// A pace has the latest calls of a cache's loader in one process.
type pace struct {
	url     string
	calls   []report.LoaderCall // the quickest first
	atLeast time.Duration       // nine in ten calls take so long; 0 if there are too few calls
}

// findSlow returns a sentence that names the slow processes of the first cache that has any, or "" if there are none.
func (c *cluster) findSlow() string {
	byCache := make(map[string][]pace)
	for _, n := range c.Nodes {
		for _, cache := range n.Caches {
			p := pace{url: n.URL, calls: slices.Clone(cache.loaderCalls())}
			slices.SortFunc(p.calls, func(a, b report.LoaderCall) int { return cmp.Compare(a.Took, b.Took) })
			if len(p.calls) >= fewestCompared && !cache.keepsFailing() { // loads that keep failing are judged in broken.go
				p.atLeast = p.calls[len(p.calls)/10].Took
			}
			byCache[cache.Name] = append(byCache[cache.Name], p)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(byCache)) {
		var urls []string
		for _, p := range byCache[name] {
			if p.atLeast >= slowProcessLoads && p.isFarSlowerThan(byCache[name]) {
				urls = append(urls, p.url)
			}
		}
		if len(urls) > 0 {
			return fmt.Sprintf("Cache %s: loads are far slower in %s than in the other processes.", name, list(urls))
		}
	}
	return ""
}

// isFarSlowerThan reports whether three in four calls of the other processes succeed far sooner. It leaves out the processes that
// are slow too, and the calls that began before the slow calls of p: the whole origin may have become slow since.
func (p pace) isFarSlowerThan(all []pace) bool {
	var began time.Duration // how long ago
	for _, call := range p.calls[len(p.calls)/10:] {
		began = max(began, call.Ago+call.Took)
	}
	quick, compared := 0, 0
	for _, other := range all {
		for _, call := range other.calls {
			if other.atLeast > p.atLeast/slower || call.Ago+call.Took > began {
				continue
			}
			compared++
			if call.Failed == 0 && call.Took <= p.atLeast/slower {
				quick++
			}
		}
	}
	return compared >= fewestCompared && 4*quick >= 3*compared
}
