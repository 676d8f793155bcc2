package main

import (
	"fmt"
	"slices"

	"github.com/peercache/peercache/bench/internal/stores"
	"github.com/peercache/peercache/bench/internal/table"
)

// A goal is an upper limit for a measurement of peercache.
type goal struct {
	name     string
	bound    float64
	measured float64
}

// printGoals prints goals that were measured.
func (p *plan) printGoals(goals []goal) {
	if len(goals) == 0 {
		return
	}
	fmt.Fprintln(p.out)
	table.Head(p.out, "goal for peercache", "at most", "measured", "met")
	for _, g := range goals {
		met := "yes"
		if g.measured > g.bound {
			met = "no"
		}
		table.Row(p.out, g.name, fmt.Sprintf("%.4g", g.bound), fmt.Sprintf("%.3g", g.measured), met)
	}
}

// hitGoals compares the time of a hit with otter's, for each number of
// processors. The samples are by number of processors, library and round.
func (p *plan) hitGoals(libs []contender, samples [][][]sample) []goal {
	var goals []goal
	for k, procs := range p.procs {
		byName := make(map[string][]sample)
		for i, lib := range libs {
			byName[lib.name()] = samples[k][i]
		}
		for _, g := range []struct {
			mine, other string
			bound       float64
		}{
			{stores.Cache, "otter", 1.2},
			{stores.Cache, "otter-ttl", 1},
			{"peercache-node", "otter", 1.5},
		} {
			mine, other := byName[g.mine], byName[g.other]
			if mine == nil || other == nil {
				continue
			}
			name := fmt.Sprintf("time of a hit: %s / %s, GOMAXPROCS=%d", g.mine, g.other, procs)
			goals = append(goals, goal{name, g.bound, ratio(mine, other)})
		}
	}
	return goals
}

// setGoals compares the time of an operation, half of which are Sets, with that
// of other builds. The samples are as for hitGoals.
func (p *plan) setGoals(libs []contender, samples [][][]sample) []goal {
	mine := slices.Index(libs, contender{library: stores.Cache})
	var goals []goal
	for k, procs := range p.procs {
		for i, lib := range libs {
			if mine >= 0 && lib.build != "" {
				name := fmt.Sprintf("time with 50 %% Sets: %s / %s, GOMAXPROCS=%d", stores.Cache, lib.name(), procs)
				goals = append(goals, goal{name, 1.05, ratio(samples[k][mine], samples[k][i])})
			}
		}
	}
	return goals
}

// memoryGoals has the cost of an entry, and of marking it compared with otter.
func memoryGoals(byName map[string][]sample) []goal {
	mine, ok := byName[stores.Cache]
	if !ok {
		return nil
	}
	goals := []goal{{"heap bytes per entry", 220, mine[0].Memory.Bytes}}
	if other, ok := byName["otter"]; ok {
		goals = append(goals, goal{"CPU of one GC mark: peercache / otter", 1, ratio(mine, other)})
	}
	return goals
}
