package main

import (
	"math/rand/v2"
	"testing"
)

func TestTableOfFullCachesHasRowsWithAndWithoutReplica(t *testing.T) {
	t.Parallel() // it mostly waits
	out := output(t, "-short", "-only", "crawler-rolling,crawler-kill-replica")
	for title, replicas := range map[string]string{crawls[0].title: "0", crawls[3].title: "1"} {
		// A smoke test has no time to warm up, so popular keys are still being loaded.
		if all := rows(out, title); len(all) != 1 || len(all[0]) != 5 || all[0][1] != replicas || all[0][4] == "0" {
			t.Errorf("want one row %q of 5 cells, with %s replicas and some loads:\n%s", title, replicas, out)
		}
	}
}

func TestOnlyLoadsOfPopularKeysCount(t *testing.T) {
	p := &plan{keys: 10, popular: 5}
	if got := p.popularLoads([]tick{{Loads: []uint32{9, 10, 14}}, {Loads: []uint32{14, 15, 1 << 31}}}); got != 3 {
		t.Errorf("popularLoads = %d, want 3", got)
	}
}

func TestCrawlerMakesFifthOfGetsAndRepeatsNoKey(t *testing.T) {
	const first, popular, gets = 100, 10, 10_000
	draw, seen := besideCrawler(rand.New(rand.NewPCG(1, 0)), first, popular), make(map[uint32]bool)
	for range gets {
		rank := draw()
		if rank < first || rank >= first+popular && seen[rank] {
			t.Fatalf("drew %d, which fills the caches or was crawled before", rank)
		}
		seen[rank] = true
	}
	if crawled := len(seen) - popular; crawled < gets*18/100 || crawled > gets*22/100 {
		t.Errorf("%d of %d Gets are the crawler's, want about a fifth", crawled, gets)
	}
}
