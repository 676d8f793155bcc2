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

// This file measures the CPU time that a Remove and a Set cost each member. The members are real processes and the
// writes come at a steady rate, because much of the cost is that of waking a process for each message. A loop of
// writes among the nodes of one process, as in BenchmarkRemove, leaves that out.

// A cost is a row of the table of costs.
type cost struct {
	name  string
	nodes int
	rate  int // writes per second, of all nodes together
}

// Nodes times rate is 2,000, which leaves room on two cores. The last row has five times that, to show how the cost
// depends on the rate. With more nodes, their idle time would be larger than that of the writes, and hide it.
var costs = []cost{
	{"cost-5", 5, 400},
	{"cost-10", 10, 200},
	{"cost-20", 20, 100},
	{"cost-5-busy", 5, 2000},
}

func (c cost) label() string { return c.name }

// A writeOrder makes a child write Count keys, one after the other.
type writeOrder struct {
	Set          bool // instead of Remove
	First, Count int  // the keys have the ranks from First on
	Delay, Every time.Duration
}

// A costResult is the result of one cluster, for each member.
type costResult struct {
	idle        float64 // CPU seconds per second
	remove, set float64 // CPU seconds per write, beyond idle
}

// timeWrites measures the costs and prints their table.
func (p *plan) timeWrites(ctx context.Context) error {
	lib, ok := p.peercache()
	if len(p.costs) == 0 || !ok {
		return nil
	}
	fmt.Fprintf(p.out, "\n## CPU time of a write for each member: median (range) of %d runs\n\n", p.runs)
	table.Head(p.out, "nodes", "writes per second", "Remove, µs", "Set, µs", "an idle second, µs")
	for _, row := range p.costs {
		row.nodes = min(row.nodes, p.mostNodes)
		runs := make([]costResult, p.runs)
		for i := range runs {
			var err error
			if runs[i], err = p.costOnce(ctx, row, lib); err != nil {
				return fmt.Errorf("%s: %w", row.name, err)
			}
		}
		table.Row(p.out, strconv.Itoa(row.nodes), strconv.Itoa(row.rate),
			spread(runs, func(r costResult) float64 { return 1e6 * r.remove }),
			spread(runs, func(r costResult) float64 { return 1e6 * r.set }),
			spread(runs, func(r costResult) float64 { return 1e6 * r.idle }))
	}
	return nil
}

// costOnce starts a cluster, and measures it without writes, with Removes and with Sets.
func (p *plan) costOnce(ctx context.Context, row cost, lib library) (r costResult, err error) {
	c := p.sized(lib, 1, p.size, spareBytes)
	defer func() { err = errors.Join(err, c.close()) }()
	if err := c.gather(ctx, row.nodes); err != nil {
		return r, err
	}
	// The first write of a node connects it to all others. All of these handshakes at once would overload two cores.
	for _, n := range c.nodes {
		if _, err := n.child.do(command{Write: &writeOrder{Count: 1}}); err != nil {
			return r, fmt.Errorf("node %d: %w", n.number, err)
		}
	}
	if err := sleep(ctx, p.settle); err != nil { // until gossip about the joins has died down
		return r, err
	}
	// The nodes take turns. If all wrote at the same moment, a member would wake up once for many messages.
	gap := time.Second / time.Duration(row.rate)
	count, written := max(int(p.phase/gap)/row.nodes, 1), 0
	write := func(set bool) error {
		first := written
		written += count * row.nodes
		return c.all(c.nodes, func(i int) command {
			return command{Write: &writeOrder{
				Set: set, First: first + i*count, Count: count, Delay: time.Duration(i) * gap, Every: time.Duration(row.nodes) * gap,
			}}
		})
	}
	idle, errIdle := c.usage(func() error { return sleep(ctx, p.phase) })
	removes, errRemoves := c.usage(func() error { return write(false) })
	sets, errSets := c.usage(func() error { return write(true) })
	return costOf(idle, removes, sets, row.nodes, count*row.nodes), errors.Join(errIdle, errRemoves, errSets)
}

// A usage is the CPU time that all processes of a cluster have used within a span.
type usage struct {
	cpu  float64 // in seconds
	span time.Duration
}

// usage returns what the processes use while f runs.
func (c *cluster) usage(f func() error) (usage, error) {
	var pids []int
	for _, n := range c.running() {
		pids = append(pids, n.child.PID())
	}
	begin, before := time.Now(), program.CPUSeconds(pids...)
	err := f()
	return usage{cpu: program.CPUSeconds(pids...) - before, span: time.Since(begin)}, err
}

// costOf divides the CPU time of some Removes, and of as many Sets, among the writes and the nodes. It leaves out what
// the nodes would have used in that time without writes.
func costOf(idle, removes, sets usage, nodes, writes int) costResult {
	perSecond := idle.cpu / idle.span.Seconds()
	perWrite := func(u usage) float64 { return (u.cpu - perSecond*u.span.Seconds()) / float64(nodes*writes) }
	return costResult{idle: perSecond / float64(nodes), remove: perWrite(removes), set: perWrite(sets)}
}

// write makes the writes of an order, each when it is due. It stops at the first that fails.
func (j job) write(ctx context.Context, m *member, order writeOrder) error {
	begin := time.Now().Add(order.Delay)
	for i := range order.Count {
		err := sleep(ctx, time.Until(begin.Add(time.Duration(i)*order.Every)))
		if err != nil {
			return err
		}
		key := newKey(uint32(order.First + i))
		if order.Set {
			err = m.set(ctx, key, j.value(key))
		} else {
			err = m.remove(ctx, key)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
