package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"

	"github.com/peercache/peercache/bench/internal/table"
)

// This file counts the entries that deploys lose at the sizes of production. No Gets run, because they would fetch
// entries that the handoff has missed.

// A deploy is a row of the table of losses.
type deploy struct {
	name  string
	title string

	nodes, keys int
	size        int     // of values, in bytes
	full        float64 // share of MaxBytes that the entries take; 0: there is room to spare

	// event returns the ranks of the keys that count, or nil for all.
	event func(ctx context.Context, c *cluster) ([]uint32, error)
}

var deploys = []deploy{
	{name: "million", title: "rolling restart of 5 nodes", nodes: 5, keys: 1_000_000, size: 32, event: stopFirst(true)},
	{name: "3-million", title: "rolling restart of 5 nodes", nodes: 5, keys: 3_000_000, size: 32, event: stopFirst(true)},
	{name: "quick", title: "each of 5 processes is back at once", nodes: 5, keys: 100_000, size: 32, event: stopFirst(false)},
	{name: "blue-green", title: "blue/green: 8 old processes leave when 8 new ones are ready", nodes: 8, keys: 100_000, size: 32, event: blueGreen},
	{name: "full", title: "caches 94 % full: each of 5 new processes starts before an old one stops", nodes: 5, keys: 20_000, size: 5 << 10, full: 0.94, event: startFirst},
	{name: "full-leave", title: "caches 94 % full: one of 5 leaves; of its hot entries", nodes: 5, keys: 20_000, size: 5 << 10, full: 0.94, event: leaveFull},
}

func (d deploy) label() string { return d.name }

const (
	// Each hotEvery-th key of a full cache is requested hotReads times, and the others once.
	hotEvery, hotReads = 10, 20

	// entryOverhead is what peercache charges for an entry beside key and value.
	entryOverhead = 104

	// warmers is the number of keys that a process loads at the same time: half of the default MaxLoads.
	warmers = 128

	// fewestKeys is the size of a deploy in a smoke test at least. Of 200 keys, a node may own no hot one.
	fewestKeys = 4000

	// spareBytes is a MaxBytes that no deploy reaches.
	spareBytes = 4 << 30
)

// countLosses runs the deploys and prints their table.
func (p *plan) countLosses(ctx context.Context) error {
	if len(p.deploys) == 0 {
		return nil
	}
	fmt.Fprint(p.out, "\n## Entries that deploys lose\n\n")
	table.Head(p.out, slices.Concat([]string{"deploy", "entries"}, names(p.libraries))...)
	for _, d := range p.deploys {
		d.keys = max(d.keys/p.shrink, fewestKeys)
		cells := []string{d.title, strconv.Itoa(d.keys)}
		for _, lib := range p.libraries {
			lost, of, err := p.lose(ctx, d, lib)
			if err != nil {
				return fmt.Errorf("%s: %s: %w", d.name, lib.name, err)
			}
			cells = append(cells, share(lost, of))
		}
		table.Row(p.out, cells...)
	}
	return nil
}

// lose runs a deploy, and returns how many of the keys that count are not in their owner's memory afterwards.
func (p *plan) lose(ctx context.Context, d deploy, lib library) (lost, of int, err error) {
	maxBytes, reads := int64(spareBytes), 1
	if d.full > 0 {
		maxBytes, reads = int64(float64(d.keys*(len(newKey(0))+d.size+entryOverhead))/float64(d.nodes)/d.full), hotReads
	}
	c := p.sized(lib, d.keys, d.size, maxBytes)
	defer func() { err = errors.Join(err, c.close()) }()
	if err := c.gather(ctx, d.nodes); err != nil {
		return 0, 0, err
	}
	if err := c.all(c.nodes, func(int) command { return command{Warm: reads} }); err != nil {
		return 0, 0, err
	}
	before, err := c.missing()
	if err != nil {
		return 0, 0, err
	}
	counted, err := d.event(ctx, c)
	if err == nil {
		err = sleep(ctx, p.settle)
	}
	if err != nil {
		return 0, 0, err
	}
	after, err := c.missing()
	if counted == nil {
		counted = allRanks(d.keys)
	}
	for _, rank := range counted {
		if !before[rank] { // otherwise it never had room
			of++
			if after[rank] {
				lost++
			}
		}
	}
	return lost, of, err
}

// sized returns a cluster without nodes, whose origin answers at once.
func (p *plan) sized(lib library, keys, size int, maxBytes int64) *cluster {
	sized := *p
	sized.keys, sized.size, sized.lag = keys, size, 0
	return &cluster{plan: &sized, lib: lib, replicas: p.replicas, maxBytes: maxBytes, recorder: newRecorder(p.tick, lifetime)}
}

// missing returns the keys that are not in their owner's memory.
func (c *cluster) missing() (map[uint32]bool, error) {
	missing := make(map[uint32]bool)
	if err := c.all(c.running(), func(int) command { return command{Meet: len(c.running())} }); err != nil {
		return nil, err
	}
	for _, n := range c.running() {
		a, err := n.child.do(command{Missing: true})
		if err != nil {
			return nil, err
		}
		for _, rank := range a.Owned {
			missing[rank] = true
		}
	}
	return missing, nil
}

// stopFirst restarts one node after the other at the same addresses, with or without pauses.
func stopFirst(pauses bool) func(context.Context, *cluster) ([]uint32, error) {
	return func(ctx context.Context, c *cluster) ([]uint32, error) {
		for _, n := range c.nodes {
			err := c.retire(n)
			if err == nil {
				err = c.admit(ctx, n)
			}
			if err == nil && pauses {
				err = sleep(ctx, c.plan.settle)
			}
			if err != nil {
				return nil, err
			}
		}
		return nil, nil
	}
}

// startFirst replaces one node after the other. The old one leaves as soon as the new one is ready.
func startFirst(ctx context.Context, c *cluster) ([]uint32, error) {
	for _, old := range c.running() {
		if err := c.replace(ctx, old); err != nil {
			return nil, err
		}
		if err := sleep(ctx, c.plan.settle); err != nil {
			return nil, err
		}
	}
	return nil, nil
}

func blueGreen(ctx context.Context, c *cluster) ([]uint32, error) {
	return nil, c.replace(ctx, c.running()...)
}

// leaveFull makes one node leave. Its hot entries count.
func leaveFull(_ context.Context, c *cluster) ([]uint32, error) {
	owned, err := c.nodes[0].child.do(command{Owned: true})
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(owned.Owned, func(rank uint32) bool { return rank%hotEvery != 0 }), c.retire(c.nodes[0])
}

// replace starts as many new nodes as there are old ones. Then these leave together.
func (c *cluster) replace(ctx context.Context, old ...*node) error {
	for range old {
		n, err := c.add(ctx)
		if err == nil {
			err = c.admit(ctx, n)
		}
		if err != nil {
			return err
		}
	}
	return c.retire(old...)
}

// admit starts a node in a running cluster.
func (c *cluster) admit(ctx context.Context, n *node) error {
	if err := c.start(ctx, n); err != nil {
		return err
	}
	return c.introduce(c.running())
}

// retire makes nodes leave together, and waits until their processes have ended.
func (c *cluster) retire(nodes ...*node) error {
	errs := make([]error, len(nodes))
	var wg sync.WaitGroup
	for i, n := range nodes {
		leaving := n.child
		n.child = nil
		wg.Go(func() { errs[i] = leaving.leave() })
	}
	wg.Wait()
	return errors.Join(append(errs, c.introduce(c.running()))...)
}

func allRanks(keys int) []uint32 {
	ranks := make([]uint32, keys)
	for i := range ranks {
		ranks[i] = uint32(i)
	}
	return ranks
}

// warm requests the keys that this process owns, the hot ones so many times.
func (p *process) warm(ctx context.Context, hotReads int) error {
	errs := make([]error, warmers)
	var wg sync.WaitGroup
	for i := range warmers {
		wg.Go(func() {
			for rank := uint32(i); int(rank) < p.job.Keys && errs[i] == nil; rank += warmers {
				reads := 1
				if !p.member.owns(newKey(rank)) {
					reads = 0
				} else if rank%hotEvery == 0 {
					reads = hotReads
				}
				for ; reads > 0 && errs[i] == nil; reads-- {
					errs[i] = p.job.get(ctx, p.member, rank)
				}
			}
		})
	}
	wg.Wait()
	return cmp.Or(errs...)
}
