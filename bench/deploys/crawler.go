package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"

	"github.com/peercache/peercache/bench/internal/table"
)

// This file counts how many popular keys an event makes full caches load again. A crawler keeps the caches evicting.
//
// The ranks below job.Keys fill the caches at the start, and are never requested again. The popular keys come next, and all
// further ranks are the crawler's.

// crawls are the rows of the table of full caches.
var crawls = []scenario{
	{name: "crawler-rolling", title: "all are replaced, one by one", event: replaceAll},
	{name: "crawler-rolling-replica", title: "all are replaced, one by one", event: replaceAll, replicas: 1},
	{name: "crawler-kill", title: "one is killed by kill -9", event: killLast},
	{name: "crawler-kill-replica", title: "one is killed by kill -9", event: killLast, replicas: 1},
}

const (
	// crawledEntries is how many entries a process has room for. The caches are small, so that few Gets turn them over.
	crawledEntries = 400

	// The popular keys take one popularPart of the memory. With a replica they take half, and so still fit.
	popularPart = 4

	// One in crawlerPart Gets is the crawler's.
	crawlerPart = 5

	// The table has one ratePart of -rate, because it counts loads and no times. By default, each popular key then has a Get
	// every 1.6 seconds.
	ratePart = 20
)

// A crawl is the result of one run with full caches.
type crawl struct {
	before, reloads int // loads of popular keys, before the event and from the event on
	failed          int // Gets, from the event on
}

// countReloads runs the crawls and prints their table.
func (p *plan) countReloads(ctx context.Context) error {
	lib, ok := p.peercache()
	if len(p.crawls) == 0 || !ok {
		return nil
	}
	crawling := p.crawling()
	fmt.Fprintf(p.out, "\n## Full caches, %d popular keys beside a crawler: median (range) of %d runs\n\n", crawling.popular, p.runs)
	table.Head(p.out, "event", "replicas", "failed Gets", "loads of popular keys before the event", "from the event on")
	for _, s := range p.crawls {
		runs := make([]crawl, p.runs)
		for i := range runs {
			r, err := crawling.once(ctx, s, lib, s.with(p.replicas))
			if err != nil {
				return fmt.Errorf("%s: %w", s.name, err)
			}
			if r.failure != "" {
				fmt.Fprintf(p.warn, "deploys: %s: a Get failed: %s\n", s.name, r.failure)
			}
			runs[i] = crawl{
				before:  crawling.popularLoads(r.ticks[:r.event]),
				reloads: crawling.popularLoads(r.ticks[r.event:]),
				failed:  r.rest().failed,
			}
		}
		table.Row(p.out, s.title, strconv.Itoa(s.with(p.replicas)),
			spread(runs, func(c crawl) float64 { return float64(c.failed) }),
			spread(runs, func(c crawl) float64 { return float64(c.before) }),
			spread(runs, func(c crawl) float64 { return float64(c.reloads) }))
	}
	return nil
}

// crawling returns the plan of a run with full caches.
func (p *plan) crawling() *plan {
	crawling := *p
	crawling.keys = p.nodes * crawledEntries * 5 / 4 // more than fit, also into the process with the smallest share
	crawling.popular = p.nodes * crawledEntries / popularPart
	crawling.rate = p.rate / ratePart
	// By default, each popular key has about ten Gets before the event, and six from a kill on.
	crawling.warm, crawling.before, crawling.after = 2*p.warm, p.before/2, p.after/4
	return &crawling
}

// popularLoads returns the number of loads of popular keys.
func (p *plan) popularLoads(ticks []tick) (loads int) {
	for _, t := range ticks {
		for _, rank := range t.Loads {
			if int64(rank) >= int64(p.keys) && int64(rank) < int64(p.keys+p.popular) {
				loads++
			}
		}
	}
	return loads
}

// replaceAll replaces one node after the other, as startFirst does, and moves the Gets to the new nodes.
func replaceAll(ctx context.Context, c *cluster) ([]uint32, error) {
	for _, old := range c.running() {
		if err := c.replace(ctx, old); err != nil {
			return nil, err
		}
		if err := errors.Join(c.balance(c.running(), c.plan.rate), sleep(ctx, c.plan.settle)); err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// besideCrawler returns a function that draws evenly among the popular ranks, which begin at first. For the crawler it
// draws among the billions of later ranks, so hardly any of them comes twice.
func besideCrawler(random *rand.Rand, first, popular uint32) func() uint32 {
	return func() uint32 {
		if random.IntN(crawlerPart) > 0 {
			return first + random.Uint32N(popular)
		}
		return first + popular + random.Uint32N(math.MaxUint32-first-popular)
	}
}
