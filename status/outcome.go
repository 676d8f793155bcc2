package status

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/internal/report"
)

// fewestCalls is how many calls of a loader make a problem: one or two may fail or be slow on any day (arbitrary).
const fewestCalls = 3

// An outcome says how the loads of a cache end at present, in all processes.
type outcome struct {
	counts     rates         // not per second; only those of loads
	refusedAgo time.Duration // since a load was last turned away, 0 if none is known to have been
}

// outcomeOf returns the outcome of the loads that the page has watched. If these are few, it returns that of the last calls
// that the processes remember. Releases up to v0.4.0 remember none.
func (r recent) outcomeOf(cache string) outcome {
	latest := r.latest[cache]
	watched := outcome{refusedAgo: latest.refusedAgo}
	watched.counts.add(r.now[cache], r.nowSpan.Seconds())
	// The calls include those of VerifyEvery, and the loads do not.
	if math.Round(min(watched.counts.loadCalls, watched.counts.loads)) < latest.counts.loadCalls {
		return latest
	}
	return watched
}

// takeLoaderCalls returns the outcome of the last calls of each cache's loader in the whole cluster. It removes the calls and refusals from
// the reports, because they are no part of the page's JSON. If a cache has broken processes, it leaves out those that keep failing.
func (c *cluster) takeLoaderCalls(broken map[string][]string) map[string]outcome {
	byCache, refusedAgo := make(map[string][]report.LoaderCall), make(map[string]time.Duration)
	for i := range c.Nodes {
		for j := range c.Nodes[i].Caches {
			cache := &c.Nodes[i].Caches[j]
			calls, ago := cache.loaderCalls(), cache.RefusedAgo
			cache.LoaderCalls, cache.RefusedAgo = nil, 0
			if cache.keepsFailing() && len(broken[cache.Name]) > 0 {
				continue
			}
			byCache[cache.Name] = append(byCache[cache.Name], calls...)
			if ago > 0 {
				refusedAgo[cache.Name] = min(ago, cmp.Or(refusedAgo[cache.Name], ago))
			}
		}
	}
	outcomes := make(map[string]outcome)
	for name, calls := range byCache {
		slices.SortFunc(calls, func(a, b report.LoaderCall) int { return cmp.Compare(a.Ago, b.Ago) })
		o := outcome{refusedAgo: refusedAgo[name]}
		for _, call := range calls[:min(len(calls), report.MaxLoaderCalls)] {
			o.add(call)
		}
		outcomes[name] = o
	}
	return outcomes
}

func (o *outcome) add(call report.LoaderCall) {
	bounds := peercache.Histogram{}.Bounds()
	bucket, _ := slices.BinarySearch(bounds[:], call.Took)
	o.counts.loadsWithin[bucket]++
	o.counts.loadCalls++
	o.counts.loads += float64(call.Keys)
	o.counts.loadErrors += float64(call.Failed)
}

// failedShare returns the share of the loads that fail. A load is counted when it begins and its failure when it ends, so the
// page may have watched more failures than loads.
func (o outcome) failedShare() float64 { return min(o.counts.loadErrors/o.counts.loads, 1) }

// isFailing reports whether too many loads fail. Fewer than fewestCalls failures count only if no load succeeds.
func (o outcome) isFailing() bool {
	share := o.failedShare()
	return share > mostErrors && (math.Round(o.counts.loadErrors) >= fewestCalls || share == 1)
}

// typicalTime returns the time within which half of the calls end, and the least that this median can be beyond chance: of a few
// calls to an origin that is always slow for some keys, most are now and then for such keys. Both are 0 if there are too few calls to tell.
func (o outcome) typicalTime() (median, atLeast time.Duration) {
	n := o.counts.loadCalls
	if math.Round(n) < fewestCalls {
		return 0, 0
	}
	median, _ = o.counts.loadsEnd(0.5)
	atLeast, _ = o.counts.loadsEnd(max(0.5-1/math.Sqrt(n), 0.5/n)) // two standard errors lower, or the quickest call
	return median, atLeast
}
