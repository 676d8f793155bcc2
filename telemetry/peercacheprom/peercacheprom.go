// Package peercacheprom exports the statistics of a peercache node to Prometheus.
//
//	prometheus.MustRegister(peercacheprom.New(node))
//
// [The module's README] describes the metrics, the alerts and the dashboard.
//
// [The module's README]: https://github.com/peercache/peercache/blob/main/telemetry/peercacheprom/README.md
package peercacheprom

import (
	"runtime/debug"
	"sync"

	"github.com/peercache/peercache"
	"github.com/prometheus/client_golang/prometheus"
)

// New returns a collector for a node and all caches on it. Caches that are created later appear automatically, and
// closed caches disappear. A process with several nodes needs a label to tell them apart: see
// [prometheus.WrapRegistererWith].
func New(node *peercache.Node) prometheus.Collector {
	return &collector{node: node}
}

// NewCache returns a collector for a cache that has no node. It exports only the per-cache metrics. You may register
// several such collectors, also together with the collector of a node, as long as all caches have different names.
//
// A registry cannot unregister the collector. So if you close the cache and register another one of the same name, every
// scrape of that registry fails. If you replace caches, give them a node, whose collector follows them.
func NewCache(cache peercache.AnyCache) prometheus.Collector { return &cacheCollector{cache: cache} }

type cacheCollector struct {
	cache peercache.AnyCache

	mu   sync.Mutex // guards last
	last []float64  // as in collector
}

// Describe implements [prometheus.Collector]. It describes nothing, because a registry takes only one collector for
// each description.
func (*cacheCollector) Describe(chan<- *prometheus.Desc) {}

// Collect implements [prometheus.Collector].
func (c *cacheCollector) Collect(metrics chan<- prometheus.Metric) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.last = collectCache(metrics, c.cache, c.last)
}

type collector struct {
	node *peercache.Node

	mu   sync.Mutex                       // guards last
	last map[peercache.AnyCache][]float64 // the counters of each cache at the last scrape, in the order of cacheCounters
}

// A metric is a counter or a gauge with its value in the statistics S. Several in a row may have the
// same name and differ in their result.
type metric[S any] struct {
	desc   *prometheus.Desc
	result string // "" for metrics without that label
	value  func(s S) float64
}

func of[S any, N int64 | uint64](labels []string, name, help string, value func(s S) N) metric[S] {
	return metric[S]{newDesc(name, help, labels...), "", func(s S) float64 { return float64(value(s)) }}
}

func newDesc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc("peercache_"+name, help, labels, nil)
}

type (
	cacheStats = peercache.Stats
	nodeStats  = peercache.NodeStats
)

var (
	ofCache = []string{"cache"}
	gets    = newDesc("gets_total", "Keys that callers in this process asked for: answered from memory (hit), from a copy of another process's entry (copy), at once by an expired value in this process (stale), or otherwise (miss), which includes expired values from a peer or after a wait.", "cache", "result")
	loads   = newDesc("loads_total", "Keys passed to the loader.", "cache", "result")
	fetches = newDesc("fetches_total", "Keys requested from peers.", "cache", "result")
)

var cacheCounters = []metric[cacheStats]{
	{gets, "hit", func(s cacheStats) float64 { return float64(s.Hits - s.CopyHits - s.StaleHits) }},
	{gets, "copy", func(s cacheStats) float64 { return float64(s.CopyHits) }},
	{gets, "stale", func(s cacheStats) float64 { return float64(s.StaleHits) }},
	{gets, "miss", func(s cacheStats) float64 { return float64(s.Gets - s.Hits) }},
	{loads, "ok", func(s cacheStats) float64 { return float64(s.Loads - s.LoadErrors) }},
	{loads, "error", func(s cacheStats) float64 { return float64(s.LoadErrors) }},
	{fetches, "ok", func(s cacheStats) float64 { return float64(s.PeerGets - s.PeerErrors) }},
	{fetches, "error", func(s cacheStats) float64 { return float64(s.PeerErrors) }},
	of(ofCache, "cluster_misses_total", "Gets for which no process had a value, in a cache without a loader.", func(s cacheStats) int64 { return s.ClusterMisses }),
	of(ofCache, "overloads_total", "Keys refused with ErrOverloaded (load shedding), or because earlier loads of the key hang.", func(s cacheStats) int64 { return s.Overloads }),
	of(ofCache, "served_total", "Keys that peers requested from this process.", func(s cacheStats) int64 { return s.Served }),
	of(ofCache, "fallback_loads_total", "Keys loaded here because no owner could answer, or the owner's value could not be deserialized or is over 16 MiB.", func(s cacheStats) int64 { return s.FallbackLoads }),
	of(ofCache, "hedges_total", "Keys requested from a replica too, because their owner was slow.", func(s cacheStats) int64 { return s.Hedges }),
	of(ofCache, "handed_off_total", "Entries sent to other processes, as new owners or replicas.", func(s cacheStats) int64 { return s.HandedOff }),
	of(ofCache, "handoff_hits_total", "Loads avoided because a previous owner had the entry.", func(s cacheStats) int64 { return s.HandoffHits }),
	of(ofCache, "verified_total", "Entries that VerifyEvery has compared with the origin.", func(s cacheStats) int64 { return s.Verified }),
	of(ofCache, "mismatches_total", "Verified entries that differed from the origin, and still did seconds later.", func(s cacheStats) int64 { return s.Mismatches }),
	of(ofCache, "unstable_total", "Entries that could not be verified, because two loads of the key differed.", func(s cacheStats) int64 { return s.Unstable }),
	of(ofCache, "evictions_total", "Entries evicted to make room for others.", func(s cacheStats) int64 { return s.Evictions }),
	of(ofCache, "expirations_total", "Entries dropped because they had expired.", func(s cacheStats) int64 { return s.Expirations }),
}

var cacheGauges = []metric[cacheStats]{
	of(ofCache, "loads_running", "Calls of the loader that run now.", func(s cacheStats) int64 { return s.RunningLoads }),
	of(ofCache, "loads_waiting", "Keys that wait because too many loads run.", func(s cacheStats) int64 { return s.QueuedLoads }),
	of(ofCache, "loads_limit", "Calls of the loader that may run at once: MaxLoads.", func(s cacheStats) int64 { return s.MaxLoads }),
	{newDesc("loads_failing_seconds", "How long the loader has kept failing in this process; 0 if it has not.", ofCache...), "", func(s cacheStats) float64 { return s.LoadsFailingFor.Seconds() }},
	of(ofCache, "entries", "Entries in memory.", func(s cacheStats) int64 { return s.Entries }),
	of(ofCache, "size_bytes", "Memory of the entries.", func(s cacheStats) int64 { return s.Bytes }),
	of(ofCache, "limit_bytes", "Memory that the entries may take: MaxBytes.", func(s cacheStats) int64 { return s.MaxBytes }),
}

var (
	loadDuration  = newDesc("load_duration_seconds", "Duration of calls of the loader.", ofCache...)
	fetchDuration = newDesc("fetch_duration_seconds", "Duration of requests for values to peers, with the loads that these wait for. About one in 16 is counted.", ofCache...)
)

var nodeCounters = []metric[nodeStats]{
	of(nil, "invalidations_partial_total", "Calls of Set, Remove, RemovePrefix and Clear that not all peers acknowledged in time.", func(s nodeStats) int64 { return s.PartialErrors }),
	of(nil, "flushes_total", "Times that caches were emptied because no peer had their missed invalidations.", func(s nodeStats) int64 { return s.Flushes }),
	of(nil, "pauses_total", "Times that the process was paused for more than 1.5 seconds.", func(s nodeStats) int64 { return s.Pauses }),
	of(nil, "failovers_total", "Keys whose owner was asked and failed to answer.", func(s nodeStats) int64 { return s.Failovers }),
	of(nil, "timeouts_total", "Requests abandoned because the peer sent nothing for too long.", func(s nodeStats) int64 { return s.Timeouts }),
	of(nil, "left_behind_total", "Entries that this process failed to hand off: their holder had no room, its leave ended first, or none followed the Close of their cache.", func(s nodeStats) int64 { return s.LeftBehind }),
	of(nil, "peers_left_behind_total", "Entries that peers which have left failed to hand off. Each tells one process.", func(s nodeStats) int64 { return s.PeersLeftBehind }),
	of(nil, "rejected_total", "Times that a member was kept out of the ring.", func(s nodeStats) int64 { return s.Rejected }),
	of(nil, "strangers_total", "Packets, connections and requests refused because they came from outside the cluster.", func(s nodeStats) int64 { return s.Strangers }),
}

var nodeGauges = []metric[nodeStats]{
	of(nil, "peers", "Active members of the cluster, this process included.", func(s nodeStats) int64 { return s.Peers }),
	of(nil, "peers_failed", "Members that died or were cut off.", func(s nodeStats) int64 { return s.FailedPeers }),
	of(nil, "breakers_open", "Peers that are not asked now because they failed.", func(s nodeStats) int64 { return s.Breakers }),
	of(nil, "url_conflicts", "URLs that several live processes claim.", func(s nodeStats) int64 { return s.URLConflicts }),
	of(nil, "gossip_health", "Gossip's measure of its own slowness: 0 is best.", func(s nodeStats) int64 { return s.Health }),
	of(nil, "node_size_bytes", "Memory of the entries of all caches together.", func(s nodeStats) int64 { return s.Bytes }),
	of(nil, "node_limit_bytes", "Memory that all caches together may take: NodeOptions.MaxBytes; 0 if there is no such limit.", func(s nodeStats) int64 { return s.MaxBytes }),
	of(nil, "node_loads_running", "Calls of loaders that run now under the Limiters of the caches.", func(s nodeStats) int64 { return s.RunningLoads }),
	of(nil, "node_loads_limit", "Calls of loaders that the Limiters of the caches let run at once; 0 if there is none.", func(s nodeStats) int64 { return s.MaxLoads }),
	of(nil, "ring_hash", "Identifies the members and owners that this process knows: equal where processes agree, 0 if this one is no member.", ringHash),
	of(nil, "invalidations_pending", "Invalidations that a peer has not acknowledged yet, counted for each peer.", func(s nodeStats) int64 { return s.Pending }),
	{newDesc("invalidations_unacknowledged_seconds", "Age of the oldest invalidation that a member has not acknowledged; former members do not count."), "", func(s nodeStats) float64 { return s.UnacknowledgedFor.Seconds() }},
	{newDesc("invalidations_lag_seconds", "How long invalidations have been known to be missing here."), "", func(s nodeStats) float64 { return s.Lag.Seconds() }},
	{newDesc("cut_off_seconds", "How long this process has known that it is cut off from all its peers; 0 if it is not."), "", func(s nodeStats) float64 { return s.CutOff.Seconds() }},
}

var (
	info    = newDesc("info", "Always 1. The labels tell of the process.", "version", "cluster", "zone")
	version = moduleVersion()
)

// ringHash returns the part of the digest that a float64 holds exactly.
func ringHash(s nodeStats) uint64 { return s.RingDigest >> (64 - 52) }

// moduleVersion returns the version of peercache in this program.
func moduleVersion() string {
	if build, ok := debug.ReadBuildInfo(); ok {
		for _, m := range build.Deps {
			if m.Path == "github.com/peercache/peercache" {
				return m.Version
			}
		}
	}
	return "unknown"
}

// Describe implements [prometheus.Collector].
func (c *collector) Describe(descs chan<- *prometheus.Desc) {
	describe(descs, cacheCounters)
	describe(descs, cacheGauges)
	describe(descs, nodeCounters)
	describe(descs, nodeGauges)
	descs <- loadDuration
	descs <- fetchDuration
	descs <- info
}

func describe[S any](descs chan<- *prometheus.Desc, all []metric[S]) {
	for i, m := range all {
		if i == 0 || m.desc != all[i-1].desc {
			descs <- m.desc
		}
	}
}

// Collect implements [prometheus.Collector].
func (c *collector) Collect(metrics chan<- prometheus.Metric) {
	node := c.node.Stats()
	for _, m := range nodeCounters {
		metrics <- prometheus.MustNewConstMetric(m.desc, prometheus.CounterValue, m.value(node))
	}
	for _, m := range nodeGauges {
		metrics <- prometheus.MustNewConstMetric(m.desc, prometheus.GaugeValue, m.value(node))
	}
	metrics <- prometheus.MustNewConstMetric(info, prometheus.GaugeValue, 1, version, c.node.Cluster(), c.node.Self().Zone)

	c.mu.Lock()
	defer c.mu.Unlock()
	last := make(map[peercache.AnyCache][]float64)
	for cache := range c.node.Caches() {
		last[cache] = collectCache(metrics, cache, c.last[cache])
	}
	c.last = last
}

// collectCache sends the metrics of a cache, and returns its counters. They are no lower than the last
// ones. Differences of statistics may be, because these are not read at one instant, and Prometheus would
// take that for a restart and add the whole count again.
func collectCache(metrics chan<- prometheus.Metric, cache peercache.AnyCache, last []float64) []float64 {
	name, s := cache.Name(), cache.Stats()
	counters := make([]float64, len(cacheCounters))
	copy(counters, last)
	for i, m := range cacheCounters {
		counters[i] = max(counters[i], m.value(s))
		labels := []string{name}
		if m.result != "" {
			labels = append(labels, m.result)
		}
		metrics <- prometheus.MustNewConstMetric(m.desc, prometheus.CounterValue, counters[i], labels...)
	}
	for _, m := range cacheGauges {
		metrics <- prometheus.MustNewConstMetric(m.desc, prometheus.GaugeValue, m.value(s), name)
	}
	metrics <- histogram(loadDuration, s.LoadDurations, name)
	metrics <- histogram(fetchDuration, s.FetchDurations, name)
	return counters
}

func histogram(desc *prometheus.Desc, h peercache.Histogram, cache string) prometheus.Metric {
	buckets := make(map[float64]uint64)
	sum := uint64(0)
	for i, bound := range h.Bounds() {
		sum += uint64(h.Counts[i])
		buckets[bound.Seconds()] = sum
	}
	return prometheus.MustNewConstHistogram(desc, uint64(h.Count()), h.Sum.Seconds(), buckets, cache)
}
