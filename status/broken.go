package status

import (
	"math"
	"slices"
	"strings"
	"time"

	"github.com/peercache/peercache/internal/report"
)

// This file tells a broken process from a fault of the origin. Stats.LoadsFailingFor alone cannot do that:
//
//	situation                  why the statistic misleads                        what clears the process
//	an outage begins           one process is the first to fail five loads       the others have not succeeded since
//	an outage has ended        one process is the last to load again             it has not failed since the others succeed
//	many keys fail everywhere  each process has five failures in a row at times  the others have failures too
//	peers of v0.5.0 or before  they lack the statistic, so it is 0               the others have failures too
//
// So a process is broken only if the page has evidence that the loads of the others succeeded while its own failed.
//
// The four signs of a broken process all depend on the statistic, so one key that fails everywhere causes none. They differ in
// whether they can name a healthy process:
//
//	the statistic  in an outage of the origin, for up to a minute after it, and if five or more keys fail in all processes
//	the warning    the same, but in an outage only if the peers have few loads
//	the verdict    rarely: within 5 seconds after an outage, if the process has not tried its loader again yet
//	the alert      no

// brokenAfter is how long the loads of a process must have been failing. A process whose peers load its keys tries its own loader
// every 5 seconds, so after a short outage it has recovered by then.
const brokenAfter = 10 * time.Second

// keepFailingWarning begins the warning of a process whose peers load its keys. The verdict leaves the warning out, because the
// process cannot know whether it is broken, and because the warning outlasts a repair (TestRepairedProcessIsNotNamed).
const keepFailingWarning = "loads keep failing in this process"

// keepsFailing reports whether the process of this report leaves its loads to peers whose loads work.
func (r *cacheReport) keepsFailing() bool { return r.Stats.LoadsFailingFor > 0 }

// loaderCalls returns the latest calls of the loader, and no more than a process may report.
func (r *cacheReport) loaderCalls() []report.LoaderCall {
	return r.LoaderCalls[:min(len(r.LoaderCalls), report.MaxLoaderCalls)]
}

// findBroken returns the URLs of the broken processes, by cache. now has the rates of the last seconds, and last is the latest point.
// Both leave out the processes that keep failing.
func (c *cluster) findBroken(now map[string]rates, last point) map[string][]string {
	othersCalls := make(map[string][]report.LoaderCall)
	for _, n := range c.Nodes {
		for _, cache := range n.Caches {
			if !cache.keepsFailing() {
				othersCalls[cache.Name] = append(othersCalls[cache.Name], cache.loaderCalls()...)
			}
		}
	}
	broken := make(map[string][]string)
	for _, n := range c.Nodes {
		for _, cache := range n.Caches {
			others := otherLoads{
				calls:        othersCalls[cache.Name],
				now:          now[cache.Name],
				watchedCalls: last.working[cache.Name].loadCalls * last.span.Seconds(),
			}
			if cache.Stats.LoadsFailingFor >= brokenAfter && others.rarelyFail() && others.succeededDuring(&cache) {
				broken[cache.Name] = append(broken[cache.Name], n.URL)
			}
		}
	}
	return broken
}

// otherLoads are the loads of a cache in the processes that do not keep failing.
type otherLoads struct {
	calls        []report.LoaderCall // that the processes remember; releases up to v0.4.0 remember none
	now          rates               // of the last seconds
	watchedCalls float64             // between the last two observations
}

// rarelyFail reports whether at most mostErrors of the loads fail, both of the remembered loads and of the watched loads.
func (o otherLoads) rarelyFail() bool {
	var remembered outcome
	for _, call := range o.calls {
		remembered.add(call)
	}
	return remembered.counts.loadErrors <= mostErrors*remembered.counts.loads && o.now.loadErrors <= mostErrors*o.now.loads
}

// succeededDuring reports whether loads have succeeded while those of a failing process have failed.
func (o otherLoads) succeededDuring(failing *cacheReport) bool {
	successes := slices.DeleteFunc(slices.Clone(o.calls), func(call report.LoaderCall) bool {
		return call.Failed > 0 || call.Ago+call.Took > failing.Stats.LoadsFailingFor
	})
	// Busy processes do not remember the time of the last failure. But among so many loads, the failing process has been asked
	// for a key too, and has then tried its loader.
	if max(float64(len(successes)), math.Round(o.watchedCalls)) >= report.MaxLoaderCalls {
		return true
	}
	lastTry := time.Duration(math.MaxInt64) // how long ago the last call of the failing process began
	for _, call := range failing.loaderCalls() {
		lastTry = min(lastTry, call.Ago+call.Took)
	}
	return len(successes) >= fewestCalls && slices.ContainsFunc(successes, func(call report.LoaderCall) bool { return call.Ago > lastTry })
}

// judgeBroken names the processes in which the loads of a cache fail, although they succeed in the others.
func (c *cluster) judgeBroken(cache string) {
	switch urls := c.recent.broken[cache]; len(urls) {
	case 0:
	case 1:
		c.problem("Cache %s: loads keep failing in %s, and succeed in the other processes. Repair its access to the origin, or stop it.",
			cache, host(urls[0]))
	default:
		c.problem("Cache %s: loads keep failing in %d processes, and succeed in the others. Repair or stop %s.", cache, len(urls), list(urls))
	}
}

// brokenCaches returns the names of the caches for which a process is broken, separated by commas.
func (c *cluster) brokenCaches(n *node) string {
	var names []string
	for _, cache := range n.Caches {
		if slices.Contains(c.recent.broken[cache.Name], n.URL) {
			names = append(names, cache.Name)
		}
	}
	return strings.Join(names, ", ")
}
