package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/metrics"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/peercache/peercache/bench/internal/program"
	"github.com/peercache/peercache/bench/internal/table"
)

// This file measures whether processes stay within the memory of their container. The comment of the package has the steps.

// These are the sizes of examples/service/deploy/kubernetes.yaml.
const (
	containerBytes = 256 << 20
	nodeBytes      = 128 << 20 // NodeOptions.MaxBytes
	softLimit      = 230 << 20 // GOMEMLIMIT
	containers     = 3
)

const (
	// churnSize is the size of the values that fill the caches, as in the full caches of the table of losses.
	churnSize = 5 << 10

	// The values of an export take about three times the memory of a container.
	exportKeys, exportSize = 4000, 192 << 10

	// slowLoadTime is long enough for two cores to keep MaxLoads loads of 1 MiB running in each process.
	slowLoadTime = time.Second

	// sampling is the time between two samples of memory. A process can write to a few MiB of new pages in this time.
	sampling = 2 * time.Millisecond
)

// A strain is a row of the table of memory.
type strain struct {
	name, title string
	replicas    int
	sizing      sizing
	event       func(ctx context.Context, t *trial) error // nil for none
}

var strains = []strain{
	{name: "churn", title: "churn"},
	{name: "deploy", title: "rolling deploy", event: rollOut},
	{name: "deploy-replica", title: "rolling deploy, `Replicas: 1`", event: rollOut, replicas: 1},
	{name: "export-pages", title: "export in pages of 50", event: exportPages, sizing: sizing{24, exportSize, loadTime}},
	{name: "export-whole", title: "export in one `GetMany`", event: exportWhole, sizing: sizing{24, exportSize, loadTime}},
	{name: "export-slow", title: "the same with loads of 50 ms", event: exportWhole, sizing: sizing{24, exportSize, 50 * time.Millisecond}},
	{name: "loads-100k-24", title: "24 running loads of 100 KiB", event: keepLoading, sizing: sizing{24, 100 << 10, slowLoadTime}},
	{name: "loads-100k-256", title: "256 running loads of 100 KiB", event: keepLoading, sizing: sizing{256, 100 << 10, slowLoadTime}},
	{name: "loads-1m-24", title: "24 running loads of 1 MiB", event: keepLoading, sizing: sizing{24, 1 << 20, slowLoadTime}},
	{name: "loads-1m-256", title: "256 running loads of 1 MiB", event: keepLoading, sizing: sizing{256, 1 << 20, slowLoadTime}},
}

func (s strain) label() string { return s.name }

// A sizing is the part of a job that only the table of memory has.
type sizing struct {
	MaxLoads  int           // 0 for the default
	LargeSize int           // of the values of keys that begin with largePrefix, in bytes
	LargeTime time.Duration // of their loads
}

const largePrefix = "large:"

// A trial is one run of a strain.
type trial struct {
	*cluster
	children []*child // all that have run, in the order of their starts
	heap     uint64   // by how many bytes the live heap of a process grew at most; only keepLoading sets it
}

// measureMemory runs the strains and prints their table.
func (p *plan) measureMemory(ctx context.Context) error {
	lib, ok := p.peercache()
	if len(p.strains) == 0 || !ok {
		return nil
	}
	fmt.Fprintf(p.out, "\n## Peak memory of processes that are sized for %d MiB: highest of %d runs\n\n", containerBytes>>20, p.runs)
	table.Head(p.out, "event", "each process, MiB", "highest that was not killed, MiB", "more live heap, MiB")
	for _, s := range p.strains {
		trials := make([]*trial, p.runs)
		for i := range trials {
			var err error
			if trials[i], err = p.strainOnce(ctx, lib, s); err != nil {
				return fmt.Errorf("%s: %w", s.name, err)
			}
		}
		table.Row(p.out, memoryRow(s.title, trials)...)
	}
	return nil
}

// strainOnce starts a cluster, fills its caches, lets them churn, and triggers the event.
func (p *plan) strainOnce(ctx context.Context, lib library, s strain) (t *trial, err error) {
	maxBytes := nodeBytes / p.shrink
	c := p.sized(lib, 2*containers*maxBytes/churnSize, churnSize, int64(maxBytes))
	c.replicas = max(c.replicas, s.replicas)
	c.sizing = &s.sizing
	c.sizing.LargeSize /= p.shrink
	defer func() { err = errors.Join(err, c.close()) }()
	if err := c.gather(ctx, containers); err != nil {
		return nil, err
	}
	t = &trial{cluster: c}
	for _, n := range c.nodes {
		t.children = append(t.children, n.child)
	}
	if err := c.churn(ctx); err != nil {
		return nil, err
	}
	if s.event == nil {
		return t, nil
	}
	return t, s.event(ctx, t)
}

// churn loads all keys, which are twice as many as the caches can hold. Then it makes Gets for a while.
func (c *cluster) churn(ctx context.Context) error {
	if err := c.all(c.nodes, func(int) command { return command{Warm: 1} }); err != nil {
		return err
	}
	if err := c.balance(c.nodes, c.plan.rate); err != nil {
		return err
	}
	return errors.Join(sleep(ctx, c.plan.phase), c.balance(c.nodes, 0))
}

// memoryRow returns the cells for the runs of a strain.
func memoryRow(title string, trials []*trial) []string {
	var each []string
	var highest int64
	for i := range trials[0].children {
		var peak int64
		note := ""
		for _, t := range trials {
			c := t.children[i]
			peak = max(peak, c.peak.Load())
			if c.outOfMemory.Load() {
				note = " (killed)"
			} else {
				highest = max(highest, c.peak.Load())
			}
		}
		each = append(each, mebibytes(float64(peak))+note)
	}
	var heap uint64
	for _, t := range trials {
		heap = max(heap, t.heap)
	}
	cells := []string{title, strings.Join(each, ", "), mebibytes(float64(highest)), ""}
	if heap > 0 {
		cells[3] = mebibytes(float64(heap))
	}
	return cells
}

func mebibytes(bytes float64) string { return fmt.Sprintf("%.0f", bytes/(1<<20)) }

// rollOut replaces one process after the other, beside the Gets of churn. The old process leaves as soon as the new one is ready.
func rollOut(ctx context.Context, t *trial) error {
	if err := t.balance(t.running(), t.plan.rate); err != nil {
		return err
	}
	for _, old := range t.running() {
		if err := t.replace(ctx, old); err != nil {
			return err
		}
		t.children = append(t.children, t.nodes[len(t.nodes)-1].child)
		if err := errors.Join(t.balance(t.running(), t.plan.rate), sleep(ctx, t.plan.settle)); err != nil {
			return err
		}
	}
	return nil
}

func exportPages(_ context.Context, t *trial) error {
	_, err := t.nodes[0].child.do(command{Export: &exportOrder{Keys: exportKeys / t.plan.shrink, Page: 50}})
	return err
}

// exportWhole asks for more values than fit into the caller's container, and kills the caller as the kernel would.
func exportWhole(ctx context.Context, t *trial) error {
	caller := t.nodes[0].child
	caller.limit.Store(int64(containerBytes / t.plan.shrink))
	_, err := caller.do(command{Export: &exportOrder{Keys: exportKeys / t.plan.shrink, Page: exportKeys}})
	waited := sleep(ctx, t.plan.phase) // the owners may go on loading for a dead caller
	if caller.outOfMemory.Load() {
		caller.kill()
		t.nodes[0].child = nil
		return waited
	}
	return errors.Join(err, waited)
}

// keepLoading makes all processes request large values at the same time.
func keepLoading(_ context.Context, t *trial) error {
	answers := make([]answer, len(t.children))
	errs := make([]error, len(t.children))
	var wg sync.WaitGroup
	for i, c := range t.children {
		wg.Go(func() { answers[i], errs[i] = c.do(command{KeepLoading: t.plan.phase}) })
	}
	wg.Wait()
	for _, a := range answers {
		t.heap = max(t.heap, a.Heap)
	}
	return errors.Join(errs...)
}

// watch samples the memory of the child until ended is closed. It kills a child that exceeds its limit.
func (c *child) watch(ended <-chan struct{}) {
	again := time.NewTicker(sampling)
	defer again.Stop()
	for {
		resident := program.ResidentBytes(c.PID())
		c.peak.Store(max(c.peak.Load(), resident))
		if limit := c.limit.Load(); limit > 0 && resident > limit {
			c.outOfMemory.Store(true)
			c.Kill()
		}
		select {
		case <-again.C:
		case <-ended:
			return
		}
	}
}

// An exportOrder makes a child request so many large values, with one GetMany for each page.
type exportOrder struct{ Keys, Page int }

// export drops the values of a page before it requests the next page.
func (p *process) export(ctx context.Context, order exportOrder) error {
	for first := 0; first < order.Keys; first += order.Page {
		keys := make([]string, min(order.Page, order.Keys-first))
		for i := range keys {
			keys[i] = largePrefix + strconv.Itoa(first+i)
		}
		if err := p.member.getMany(ctx, keys); err != nil {
			return err
		}
	}
	return nil
}

// keepLoading lets MaxLoads callers request one new large value after the other, and drop it. It returns by how many bytes
// the live heap grew at most, as the collections that ran meanwhile have measured it.
func (p *process) keepLoading(ctx context.Context, span time.Duration) (uint64, error) {
	before := liveHeap()
	end := time.Now().Add(span)
	errs := make([]error, p.job.Sizing.MaxLoads)
	var wg sync.WaitGroup
	for i := range errs {
		wg.Go(func() {
			for n := 0; errs[i] == nil && time.Now().Before(end); n++ {
				_, errs[i] = p.member.get(ctx, fmt.Sprintf("%s%d/%d/%d", largePrefix, p.job.Seed, i, n))
			}
		})
	}
	most := before
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	for time.Now().Before(end) && sleep(ctx, sampling) == nil {
		metrics.Read(live)
		most = max(most, live[0].Value.Uint64())
	}
	wg.Wait()
	return most - before, cmp.Or(errs...)
}

// loadLarge holds one copy of the value for the whole load. A loader that decodes a response needs more.
func (s *sizing) loadLarge(ctx context.Context) (string, error) {
	value := strings.Repeat("v", s.LargeSize)
	return value, sleep(ctx, s.LargeTime)
}
