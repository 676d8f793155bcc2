package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/peercache/peercache/bench/internal/table"
)

// This file measures Removes beside Gets while a process of peercache restarts or fails. The scenarios have no Removes,
// because groupcache has none, and because the load of a removed key would count as an extra load.

// disruptions are the rows of the table of writes.
var disruptions = []scenario{
	{name: "writes-none", title: "no event"},
	{name: "writes-rolling", title: "all restart, one by one", event: restartAll},
	{name: "writes-kill", title: "one is killed by kill -9", event: killLast},
	{name: "writes-stop", title: "one is stopped by SIGSTOP, and continues", event: pauseLast},
	{name: "writes-vanish", title: "the machine of one vanishes", event: vanishLast},
}

// removeTimeout only keeps a run from hanging. It is far above the 2 seconds after which peercache ends a Remove.
const removeTimeout = 30 * time.Second

// A calls counts the Gets or the Removes of one run, from the event on.
type calls struct {
	count, failed, slow int
	longest             time.Duration
}

// add counts calls with these durations, of which some have failed.
func (c *calls) add(micros []uint32, failed int) {
	c.count += len(micros)
	c.failed += failed
	for _, m := range micros {
		took := time.Duration(m) * time.Microsecond
		c.longest = max(c.longest, took)
		if took > slow {
			c.slow++
		}
	}
}

// A traffic is the result of one run with Removes.
type traffic struct{ gets, removes calls }

func trafficOf(ticks []tick) traffic {
	var all traffic
	for _, t := range ticks {
		all.gets.add(t.Micros, t.Failed)
		all.removes.add(t.RemoveMicros, t.FailedRemoves)
	}
	return all
}

// disruptWrites runs the disruptions and prints their table.
func (p *plan) disruptWrites(ctx context.Context) error {
	lib, ok := p.peercache()
	if len(p.disruptions) == 0 || !ok {
		return nil
	}
	// The table does not compare with the time before the event, and an outage is over soon.
	writing := *p
	writing.writing, writing.before, writing.during, writing.after = true, p.tick, p.outage, p.during

	fmt.Fprintf(p.out, "\n## %g Removes beside %g Gets per second: median (range) of %d runs\n\n", p.removes, p.rate, p.runs)
	table.Head(p.out, "event", "failed Gets", "longest Get, ms", "Removes", "failed Removes", "Removes over 100 ms", "longest Remove, ms")
	for _, s := range p.disruptions {
		runs := make([]traffic, p.runs)
		for i := range runs {
			r, err := writing.once(ctx, s, lib, p.replicas)
			if err != nil {
				return fmt.Errorf("%s: %w", s.name, err)
			}
			if r.failure != "" {
				fmt.Fprintf(p.warn, "deploys: %s: a call failed: %s\n", s.name, r.failure)
			}
			runs[i] = trafficOf(r.ticks[r.event:])
		}
		table.Row(p.out, s.title,
			spread(runs, func(t traffic) float64 { return float64(t.gets.failed) }),
			spread(runs, func(t traffic) float64 { return 1e3 * t.gets.longest.Seconds() }),
			spread(runs, func(t traffic) float64 { return float64(t.removes.count) }),
			spread(runs, func(t traffic) float64 { return float64(t.removes.failed) }),
			spread(runs, func(t traffic) float64 { return float64(t.removes.slow) }),
			spread(runs, func(t traffic) float64 { return 1e3 * t.removes.longest.Seconds() }))
	}
	return nil
}

// pauseLast stops the process that started last for the time of an outage. Its kernel still accepts connections.
func pauseLast(ctx context.Context, c *cluster) ([]uint32, error) {
	n := c.nodes[len(c.nodes)-1]
	paused, err := c.withdraw(n)
	if err == nil {
		err = paused.pause()
	}
	if err == nil {
		err = sleep(ctx, c.plan.outage)
	}
	if err == nil {
		err = paused.resume()
	}
	if err != nil {
		return nil, err
	}
	n.child, c.withdrawn = paused, nil
	if err := sleep(ctx, c.plan.lag); err != nil {
		return nil, err
	}
	return nil, c.balance(c.running(), c.plan.rate)
}

// vanishLast makes the process that started last look as if its machine were gone. The process is stopped, so its
// connections and its UDP port stay open and silent. Its kernel would still accept new connections, so the other
// processes let their attempts to connect hang.
func vanishLast(_ context.Context, c *cluster) ([]uint32, error) {
	n := c.nodes[len(c.nodes)-1]
	gone, err := c.withdraw(n)
	if err == nil {
		err = c.all(c.running(), func(int) command { return command{Unreachable: []string{n.address, n.gossip}} })
	}
	if err != nil {
		return nil, err
	}
	return nil, gone.pause()
}

// withdraw moves a node's share of the load to the other nodes, and returns its process. A call that was running in
// a process when that stopped would measure the length of the stop, and not the library.
func (c *cluster) withdraw(n *node) (*child, error) {
	if err := c.balance([]*node{n}, 0); err != nil {
		return nil, err
	}
	c.withdrawn, n.child = n.child, nil
	return c.withdrawn, c.balance(c.running(), c.plan.rate)
}

// spread formats the median of f over some runs in whole numbers, and the range if the runs differ.
func spread[T any](runs []T, f func(T) float64) string { return spreadWith(0, runs, f) }

// spreadWith is spread with some decimals.
func spreadWith[T any](decimals int, runs []T, f func(T) float64) string {
	format := func(x float64) string { return strconv.FormatFloat(x, 'f', decimals, 64) }
	values := make([]float64, len(runs))
	for i, r := range runs {
		values[i] = f(r)
	}
	median, least, most := format(table.Median(runs, f)), format(slices.Min(values)), format(slices.Max(values))
	if least == most {
		return median
	}
	return fmt.Sprintf("%s (%s to %s)", median, least, most)
}
