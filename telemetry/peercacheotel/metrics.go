package peercacheotel

import (
	"context"
	"strings"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/telemetry/peercacheprom"
	client "github.com/prometheus/client_golang/prometheus"
	"go.opentelemetry.io/contrib/bridges/prometheus"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
)

// Metrics returns a producer of the metrics of a node and its caches, to pass to an OpenTelemetry reader:
//
//	metric.NewPeriodicReader(exporter, metric.WithProducer(peercacheotel.Metrics(node)))
//
// The metrics have the same names as in telemetry/peercacheprom. The MeterProvider needs a resource that identifies the
// process, as [the README] shows.
//
// [the README]: https://github.com/peercache/peercache/blob/main/telemetry/peercacheotel/README.md#metrics
func Metrics(node *peercache.Node) sdkmetric.Producer {
	return newProducer(peercacheprom.New(node))
}

// CacheMetrics is [Metrics] for one cache that has no node. A reader may have a producer for each of several
// caches, which need different names.
func CacheMetrics(cache peercache.AnyCache) sdkmetric.Producer {
	return newProducer(peercacheprom.NewCache(cache))
}

// A producer adds units to the metrics of a collector.
type producer struct{ sdkmetric.Producer }

func newProducer(collector client.Collector) producer {
	registry := client.NewPedanticRegistry()
	registry.MustRegister(collector)
	return producer{prometheus.NewMetricProducer(prometheus.WithGatherer(registry))}
}

func (p producer) Produce(ctx context.Context) ([]metricdata.ScopeMetrics, error) {
	scopes, err := p.Producer.Produce(ctx)
	for _, scope := range scopes {
		for i, m := range scope.Metrics {
			scope.Metrics[i].Unit = unitOf(m.Name)
		}
	}
	return scopes, err
}

// counted has the thing that a metric counts, by its name without "peercache_" and "_total".
var counted = map[string]string{
	"gets": "key", "loads": "key", "fetches": "key", "overloads": "key", "served": "key", "fallback_loads": "key",
	"cluster_misses": "key", "hedges": "key", "handoff_hits": "key", "failovers": "key", "loads_waiting": "key",
	"entries": "entry", "handed_off": "entry", "evictions": "entry", "expirations": "entry",
	"verified": "entry", "mismatches": "entry", "unstable": "entry", "left_behind": "entry", "peers_left_behind": "entry",
	"loads_running": "call", "loads_limit": "call", "node_loads_running": "call", "node_loads_limit": "call", "invalidations_partial": "call",
	"peers": "peer", "peers_failed": "peer", "breakers_open": "peer",
	"invalidations_pending": "invalidation", "timeouts": "request", "url_conflicts": "url",
}

// unitOf returns the unit of a metric in UCUM. None of them changes the name on its way to Prometheus: that drops
// annotations in braces, and does not repeat a suffix. The unit "1" would add _ratio to gauges.
func unitOf(name string) string {
	base, isCounter := strings.CutSuffix(strings.TrimPrefix(name, "peercache_"), "_total")
	switch {
	case strings.HasSuffix(base, "_seconds"):
		return "s"
	case strings.HasSuffix(base, "_bytes"):
		return "By"
	case counted[base] != "":
		return "{" + counted[base] + "}"
	case isCounter:
		return "{event}"
	}
	return ""
}
