package status

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/internal/report"
)

const (
	// freshFor is how long an observation serves all viewers: the cluster is asked once a second at most,
	// however many pages are open.
	freshFor = 900 * time.Millisecond

	// recentTime is how far back rates and plots go.
	recentTime = time.Minute

	// nowTime is how far back the verdict looks: a fault should show soon, and end soon. After a longer pause between two
	// observations, their difference is an average over the past, and the page begins anew with a first look.
	nowTime = 10 * time.Second

	// firstLookTime is the time between the two observations of a first look.
	firstLookTime = freshFor
)

// An observer asks the cluster when the page is requested, and remembers the rates of the last minute.
type observer struct {
	source report.Source
	self   string        // URL of this process
	keys   bool          // ask for hot keys, and those of mismatches
	turn   chan struct{} // has room for one: held while the fields below are in use
	last   *cluster      // never changed
	points []point       // the latest last
}

func newObserver(source report.Source, self string, keys bool) *observer {
	return &observer{source: source, self: self, keys: keys, turn: make(chan struct{}, 1)}
}

// observe returns the reports of the cluster, which are at most freshFor old.
func (o *observer) observe(ctx context.Context) (*cluster, error) {
	select {
	case o.turn <- struct{}{}:
		defer func() { <-o.turn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if o.last != nil && time.Since(o.last.at) < freshFor {
		return o.last, nil
	}
	ctx = context.WithoutCancel(ctx) // others wait for the result
	var c *cluster
	if o.last != nil && time.Since(o.last.at) <= nowTime {
		c = collect(ctx, o.source, o.keys)
		c.recent = o.since(c)
	} else {
		o.last, c = o.collectTwice(ctx)
		o.points = nil
		c.recent = o.since(c)
		c.weighQuietCaches()
	}
	c.Self = o.self
	c.mergeHotKeys()
	c.mergeFreshness()
	c.judge()
	o.last = c
	return c, nil
}

// collectTwice makes the observations of a first look. The second does not wait for the end of the first, or a process that
// hangs would cost askTimeout twice.
func (o *observer) collectTwice(ctx context.Context) (first, second *cluster) {
	var asking sync.WaitGroup
	asking.Go(func() { first = collect(ctx, o.source, false) })
	time.Sleep(firstLookTime)
	second = collect(ctx, o.source, o.keys)
	asking.Wait()
	return first, second
}

// weighQuietCaches lets a first look show the hot keys of caches that have answered nothing while it watched them. It gives
// these caches the rate of answers since their process started.
func (c *cluster) weighQuietCaches() {
	for i := range c.Nodes {
		n := &c.Nodes[i]
		for j := range n.Caches {
			if cache := &n.Caches[j]; cache.answers == 0 && n.Age > 0 {
				cache.answers = (float64(cache.Stats.Hits) + float64(cache.Stats.Served)) / n.Age.Seconds()
			}
		}
	}
}

// A point has the rates of the cluster's caches between two observations.
type point struct {
	at      time.Time
	span    time.Duration
	caches  map[string]rates
	working map[string]rates // without the processes whose loads of the cache kept failing at the second observation
}

// recent has the rates of the last minute.
type recent struct {
	span   time.Duration // less than a minute if the page has not been open for so long
	points []point
	caches map[string]rates
	ever   map[string]rates    // since the processes started
	broken map[string][]string // the URLs of the processes whose loads fail while those of the others succeed
	slow   string              // a sentence that names the processes whose loads are far slower; "" if there are none

	// The verdict judges the origin by these fields. If a cache has broken processes, they leave out those that keep failing.
	nowSpan time.Duration
	now     map[string]rates   // of the last nowSpan, which is about nowTime at most
	latest  map[string]outcome // of the last calls of each cache's loader
}

// since returns the rates since the last observations, of which there is at least one.
func (o *observer) since(c *cluster) recent {
	ever, _ := c.ratesSince(nil)
	last := point{at: c.at, span: c.at.Sub(o.last.at)}
	last.caches, last.working = c.ratesSince(o.last)
	o.points = append(o.points, last)
	for c.at.Sub(o.points[0].at) > recentTime {
		o.points = o.points[1:]
	}
	r := recent{points: slices.Clone(o.points), ever: ever}
	minute := average(r.points)
	r.span, r.caches = minute.span, minute.caches

	first := slices.IndexFunc(r.points, func(p point) bool { return c.at.Sub(p.at) < nowTime })
	now := average(r.points[first:])
	r.broken = c.findBroken(now.working, last)
	r.slow = c.findSlow()
	r.nowSpan, r.now = now.span, now.caches
	for name := range r.broken {
		r.now[name] = now.working[name]
	}
	r.latest = c.takeLoaderCalls(r.broken)
	return r
}

// average returns the rates of some points together.
func average(points []point) point {
	sum := point{caches: make(map[string]rates), working: make(map[string]rates)}
	for _, p := range points {
		sum.span += p.span
	}
	for _, p := range points {
		weight := p.span.Seconds() / sum.span.Seconds()
		for name, rate := range p.caches {
			addRates(sum.caches, name, rate, weight)
			addRates(sum.working, name, p.working[name], weight)
		}
	}
	return sum
}

// addRates adds r, times a factor, to the rates of one cache.
func addRates(byCache map[string]rates, name string, r rates, factor float64) {
	sum := byCache[name]
	sum.add(r, factor)
	byCache[name] = sum
}

// rates are counts per second.
type rates struct {
	gets, hits, copyHits, staleHits   float64
	served, clusterMisses             float64
	loads, loadErrors, overloads      float64
	loadCalls, loadSeconds, evictions float64
	loadsWithin                       [len(peercache.Histogram{}.Counts)]float64 // as in Stats.LoadDurations
}

func ratesOf(s peercache.Stats) rates {
	r := rates{
		gets: float64(s.Gets), hits: float64(s.Hits), copyHits: float64(s.CopyHits), staleHits: float64(s.StaleHits),
		served: float64(s.Served), clusterMisses: float64(s.ClusterMisses),
		loads: float64(s.Loads), loadErrors: float64(s.LoadErrors), overloads: float64(s.Overloads),
		loadCalls: float64(s.LoadDurations.Count()), loadSeconds: s.LoadDurations.Sum.Seconds(), evictions: float64(s.Evictions),
	}
	for i, n := range s.LoadDurations.Counts {
		r.loadsWithin[i] = float64(n)
	}
	return r
}

// add adds other, times a factor.
func (r *rates) add(other rates, factor float64) {
	r.gets += other.gets * factor
	r.hits += other.hits * factor
	r.copyHits += other.copyHits * factor
	r.staleHits += other.staleHits * factor
	r.served += other.served * factor
	r.clusterMisses += other.clusterMisses * factor
	r.loads += other.loads * factor
	r.loadErrors += other.loadErrors * factor
	r.overloads += other.overloads * factor
	r.loadCalls += other.loadCalls * factor
	r.loadSeconds += other.loadSeconds * factor
	r.evictions += other.evictions * factor
	for i := range r.loadsWithin {
		r.loadsWithin[i] += other.loadsWithin[i] * factor
	}
}

// hasNegative reports whether a difference of two observations has a counter that has fallen. Misses count as one.
func (r *rates) hasNegative() bool {
	return min(r.gets-r.hits, r.hits-r.copyHits, r.copyHits, r.staleHits, r.served, r.clusterMisses, r.loads,
		r.loadErrors, r.overloads, r.loadSeconds, r.evictions, slices.Min(r.loadsWithin[:])) < 0
}

// ratesSince returns the rates of each cache since an earlier observation, or without one since the
// processes started. The time is that of the reporting process. One that has restarted is left out once,
// and so is a cache whose counters have begun anew.
// working leaves out the processes whose loads of the cache keep failing.
func (c *cluster) ratesSince(earlier *cluster) (all, working map[string]rates) {
	all, working = make(map[string]rates), make(map[string]rates)
	before := make(map[string]*node) // by boot ID
	if earlier != nil {
		for i := range earlier.Nodes {
			before[earlier.Nodes[i].Boot] = &earlier.Nodes[i]
		}
	}
	for i := range c.Nodes {
		n := &c.Nodes[i]
		seconds := n.Age.Seconds()
		old := before[n.Boot]
		if old != nil {
			seconds -= old.Age.Seconds()
		}
		if seconds <= 0 || earlier != nil && old == nil {
			continue
		}
		for i := range n.Caches {
			cache := &n.Caches[i]
			counts := ratesOf(cache.Stats)
			if old != nil {
				if i := slices.IndexFunc(old.Caches, func(c cacheReport) bool { return c.Name == cache.Name }); i >= 0 {
					counts.add(ratesOf(old.Caches[i].Stats), -1) // before the division, so that no change is exactly 0
				}
			}
			if counts.hasNegative() { // the cache was closed, and created again
				continue
			}
			cache.answers = (counts.hits + counts.served) / seconds
			addRates(all, cache.Name, counts, 1/seconds)
			if !cache.keepsFailing() {
				addRates(working, cache.Name, counts, 1/seconds)
			}
		}
	}
	return all, working
}

// A summary is a cache of the whole cluster.
type summary struct {
	name                      string
	rates                     rates
	entries, bytes, maxBytes  int64
	running, queued, maxLoads int64
	hasLoader                 bool                // in some process, or GetOrLoad has loaded there
	mayLoadAtCall             bool                // some process has no loader, so its callers can use GetOrLoad
	versions                  map[string][]string // the URLs of the processes, by their Options.Version
}

// summaries returns the caches of the cluster, by name.
func (c *cluster) summaries() []summary {
	byName := make(map[string]*summary)
	for _, n := range c.Nodes {
		for _, cache := range n.Caches {
			s := byName[cache.Name]
			if s == nil {
				s = &summary{name: cache.Name, rates: c.recent.caches[cache.Name], versions: make(map[string][]string)}
				byName[cache.Name] = s
			}
			s.hasLoader = s.hasLoader || !cache.NoLoader || cache.Stats.Loads > 0
			s.mayLoadAtCall = s.mayLoadAtCall || cache.NoLoader
			s.versions[cache.Version] = append(s.versions[cache.Version], n.URL)
			s.entries += cache.Stats.Entries
			s.bytes += cache.Stats.Bytes
			s.maxBytes += cache.Stats.MaxBytes
			s.running += cache.Stats.RunningLoads
			s.queued += cache.Stats.QueuedLoads
			s.maxLoads += cache.Stats.MaxLoads
		}
	}
	all := make([]summary, 0, len(byName))
	for _, s := range slices.SortedFunc(maps.Values(byName), func(a, b *summary) int { return cmp.Compare(a.name, b.name) }) {
		all = append(all, *s)
	}
	return all
}
