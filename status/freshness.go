package status

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/peercache/peercache/internal/report"
)

const (
	// maxMismatchedKeys is how many keys with a mismatch are shown of each cache (arbitrary).
	maxMismatchedKeys = 20

	// maxChecks bounds a count of a peer, so that no sum overflows: a million checks a second for twelve days.
	maxChecks = 1 << 40
)

// A freshness says what Options.VerifyEvery has found in a cache, in all processes since they started.
type freshness struct {
	Cache                          string
	Verified, Mismatches, Unstable int64    // as in peercache.Stats
	Summary                        string   // these in a sentence
	Keys                           []string `json:",omitempty"` // of the latest mismatches; nil without Options.ShowKeys
}

// mergeFreshness sums up the checks of the processes. It leaves out caches that have none.
func (c *cluster) mergeFreshness() {
	caches := make(map[string]*freshness)
	for i := range c.Nodes {
		for j := range c.Nodes[i].Caches {
			cache := &c.Nodes[i].Caches[j]
			if cache.Stats.Verified > 0 || cache.Stats.Unstable > 0 {
				caches[cache.Name] = cmp.Or(caches[cache.Name], &freshness{Cache: cache.Name})
				caches[cache.Name].add(cache)
			}
			cache.Mismatched = nil
		}
	}
	for _, name := range slices.Sorted(maps.Keys(caches)) {
		f := caches[name]
		f.Summary = f.sentence()
		c.Freshness = append(c.Freshness, *f)
	}
}

// add adds the report of a process, which may have any numbers and keys.
func (f *freshness) add(cache *cacheReport) {
	verified := min(max(cache.Stats.Verified, 0), maxChecks)
	f.Verified += verified
	f.Mismatches += min(max(cache.Stats.Mismatches, 0), verified)
	f.Unstable += min(max(cache.Stats.Unstable, 0), maxChecks)
	for _, key := range cache.Mismatched[:min(len(cache.Mismatched), report.MaxMismatched)] {
		if len(key) > 0 && len(key) <= maxKey && len(f.Keys) < maxMismatchedKeys && !slices.Contains(f.Keys, string(key)) {
			f.Keys = append(f.Keys, string(key))
		}
	}
}

func (f *freshness) sentence() string {
	text := fmt.Sprintf("Cache %s differed from the origin in ", f.Cache)
	checks := plural(f.Verified, "check")
	if f.Mismatches == 0 {
		text += "none of " + checks
	} else {
		text += fmt.Sprintf("%s of %s (%s)", count(f.Mismatches), checks, percent(float64(f.Mismatches)/float64(f.Verified)))
	}
	if f.Unstable > 0 {
		text += fmt.Sprintf("; in %s more, two loads of the key differed from each other", count(f.Unstable))
	}
	return text + "."
}
