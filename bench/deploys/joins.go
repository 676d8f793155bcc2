package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/peercache/peercache/bench/internal/program"
	"github.com/peercache/peercache/bench/internal/table"
)

// This file measures the CPU time that a join and a leave cost a member with a full cache. The comment of the package has the steps.

var joins = []size{{"joins-16", 16}, {"joins-50", 50}}

// fullEntries is the number of entries in a full cache.
const fullEntries = 200_000

// A memberCPU is the CPU time of the member with the full cache, and the mean of the other members, in seconds.
type memberCPU struct{ full, empty float64 }

// A joinResult is the result of one cluster.
type joinResult struct{ join, leave memberCPU }

// measureJoins runs the clusters and prints their table.
func (p *plan) measureJoins(ctx context.Context) error {
	lib, ok := p.peercache()
	if len(p.joins) == 0 || !ok {
		return nil
	}
	fmt.Fprintf(p.out, "\n## CPU time that another process's join and leave cost a member: median (range) of %d runs\n\n", p.runs)
	table.Head(p.out, "processes", "a join, empty cache, ms", "full cache, ms", "a leave, empty cache, ms", "full cache, ms")
	for _, row := range p.joins {
		nodes := min(row.nodes, p.mostNodes)
		runs := make([]joinResult, p.runs)
		for i := range runs {
			var err error
			if runs[i], err = p.joinOnce(ctx, lib, nodes); err != nil {
				return fmt.Errorf("%s: %w", row.name, err)
			}
		}
		table.Row(p.out, strconv.Itoa(nodes),
			spread(runs, func(r joinResult) float64 { return 1e3 * r.join.empty }),
			spread(runs, func(r joinResult) float64 { return 1e3 * r.join.full }),
			spread(runs, func(r joinResult) float64 { return 1e3 * r.leave.empty }),
			spread(runs, func(r joinResult) float64 { return 1e3 * r.leave.full }))
	}
	return nil
}

// joinOnce starts a cluster, fills the cache of its first member, and lets one more process join and leave.
func (p *plan) joinOnce(ctx context.Context, lib library, nodes int) (r joinResult, err error) {
	c := p.sized(lib, nodes*fullEntries/p.shrink, p.size, spareBytes)
	defer func() { err = errors.Join(err, c.close()) }()
	if err := c.scaleUp(ctx, nodes); err != nil {
		return r, fmt.Errorf("forming: %w", err)
	}
	members := c.running()
	if _, err := members[0].child.do(command{Warm: 1}); err != nil {
		return r, fmt.Errorf("filling: %w", err)
	}
	if err := sleep(ctx, p.settle); err != nil { // until gossip about the joins has died down
		return r, err
	}
	idle, span, err := cpuOf(members, func() error { return sleep(ctx, p.phase) })
	if err != nil {
		return r, err
	}
	beyondIdle := func(change func() error) (memberCPU, error) {
		used, took, err := cpuOf(members, func() error {
			if err := change(); err != nil {
				return err
			}
			return errors.Join(c.agree(), sleep(ctx, p.settle))
		})
		return memberCPU{used.full - idle.full*took/span, used.empty - idle.empty*took/span}, err
	}
	n, err := c.add(ctx)
	if err != nil {
		return r, err
	}
	if r.join, err = beyondIdle(func() error { return c.start(ctx, n) }); err != nil {
		return r, fmt.Errorf("joining: %w", err)
	}
	if r.leave, err = beyondIdle(func() error { return c.retire(n) }); err != nil {
		return r, fmt.Errorf("leaving: %w", err)
	}
	return r, nil
}

// cpuOf returns what the members use while f runs, and for how many seconds it runs. The first member has the full cache.
func cpuOf(members []*node, f func() error) (used memberCPU, seconds float64, err error) {
	var pids []int
	for _, n := range members {
		pids = append(pids, n.child.PID())
	}
	began, full, empty := time.Now(), program.CPUSeconds(pids[0]), program.CPUSeconds(pids[1:]...)
	err = f()
	used.full = program.CPUSeconds(pids[0]) - full
	used.empty = (program.CPUSeconds(pids[1:]...) - empty) / float64(len(pids)-1)
	return used, time.Since(began).Seconds(), err
}
