package status

import (
	"cmp"
	"slices"

	"github.com/peercache/peercache/internal/report"
	"github.com/peercache/peercache/internal/wire"
)

// maxKey is the greatest length of a key in a report. Processes shorten longer keys before they report them.
const maxKey = wire.MaxKey

// A hotKey is a key of which the processes answer many requests from memory.
type hotKey struct {
	Cache     string
	Key       string  // in JSON, bytes that are no UTF-8 are replaced
	Share     float64 // of the requests that memory answers in all processes, 0 to 1
	PerSecond float64
}

// mergeHotKeys makes one list of those of the processes. A process counts as much as it has answered since
// the last observation. So those of an idle one do not last.
func (c *cluster) mergeHotKeys() {
	type id struct{ cache, key string }
	rates, totals := make(map[id]float64), make(map[string]float64)
	for i := range c.Nodes {
		for j := range c.Nodes[i].Caches {
			cache := &c.Nodes[i].Caches[j]
			answers := max(cache.answers, 0) // a peer may report any numbers
			totals[cache.Name] += answers
			for _, hot := range cache.HotKeys[:min(len(cache.HotKeys), report.MaxHotKeys)] {
				if n := len(hot.Key); n > 0 && n <= maxKey {
					rates[id{cache.Name, string(hot.Key)}] += answers * min(max(hot.Share, 0), 1)
				}
			}
			cache.HotKeys = nil
		}
	}
	for id, rate := range rates {
		if rate > 0 {
			c.HotKeys = append(c.HotKeys, hotKey{id.cache, id.key, min(rate/totals[id.cache], 1), rate})
		}
	}
	slices.SortFunc(c.HotKeys, func(a, b hotKey) int {
		return cmp.Or(cmp.Compare(a.Cache, b.Cache), cmp.Compare(b.PerSecond, a.PerSecond), cmp.Compare(a.Key, b.Key))
	})
	rank, last := 0, ""
	c.HotKeys = slices.DeleteFunc(c.HotKeys, func(k hotKey) bool {
		rank++
		if k.Cache != last {
			rank, last = 1, k.Cache
		}
		return rank > report.MaxHotKeys
	})
}

// A hotCache is a cache in the panel of hot keys.
type hotCache struct {
	Name string
	Keys []hotRow
}

type hotRow struct {
	Key, Share, Rate string
	Width            float64 // of 100
}

// HotCaches returns the panel of hot keys.
func (v view) HotCaches() (caches []hotCache) {
	for _, k := range v.HotKeys {
		if len(caches) == 0 || caches[len(caches)-1].Name != k.Cache {
			caches = append(caches, hotCache{Name: k.Cache})
		}
		last := &caches[len(caches)-1]
		last.Keys = append(last.Keys, hotRow{k.Key, percent(k.Share), rate(k.PerSecond), 100 * k.Share})
	}
	return caches
}
