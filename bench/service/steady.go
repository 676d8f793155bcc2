package main

import (
	"math"
	"math/rand/v2"
	"slices"
)

// Every turn measures the same thing: it begins in the steady state, and has as many changes as any other.

// historyPart is the number of earlier changes that are sent at a time. Each part has its own timeout,
// so a long history cannot time out on a busy machine as long as it makes progress.
const historyPart = 1000

// earlierChanges returns n changes in parts, which change one row after the other. They fill what a
// store keeps of past changes, such as peercache's log of invalidations.
func (s *scene) earlierChanges(n int) [][]request {
	changes := make([]request, n)
	for i := range changes {
		changes[i] = request(i%s.allRows) | isChange
	}
	return slices.Collect(slices.Chunk(changes, historyPart))
}

// steadyPreload returns reads that leave the copies of all rows as they are in a service that has run for long. A process then has
// a row only if it has read it since the row's last change. Each request for a row is a change with the same probability, so the
// number of reads since then does not depend on how hot the row is.
//
// Each row's first reader comes in a list of its own, because the others find what it has loaded.
func (s *scene) steadyPreload() [][]request {
	random := rand.New(rand.NewPCG(1, 4))
	writes := s.writes * (1 - s.unread/100) // the other changes end no copy
	first, later := make([][]request, s.processes), make([][]request, s.processes)
	for _, row := range random.Perm(s.allRows) {
		hasReader, hasCopy, copies := false, make([]bool, s.processes), 0
		for copies < s.processes && 100*random.Float64() >= writes {
			switch i := random.IntN(s.processes); {
			case !hasReader: // it may have to read again: a client of Redis keeps no value that it has loaded itself
				hasReader, first[i] = true, append(first[i], request(row))
			case !hasCopy[i]:
				hasCopy[i], later[i], copies = true, append(later[i], request(row)), copies+1
			}
		}
	}
	return [][]request{interleave(first), interleave(later)}
}

// interleave returns the requests that give each process its list when they are dealt in turn. Shorter lists are filled with row 0,
// which is the hottest.
func interleave(lists [][]request) []request {
	longest := 0
	for _, list := range lists {
		longest = max(longest, len(list))
	}
	all := make([]request, longest*len(lists))
	for process, list := range lists {
		for i, r := range list {
			all[i*len(lists)+process] = r
		}
	}
	return all
}

// fixChanges makes exactly a percentage of the requests changes, at random places.
func fixChanges(requests []request, writes float64, random *rand.Rand) {
	changes := int(math.Round(float64(len(requests)) * writes / 100))
	for _, i := range random.Perm(len(requests))[:changes] {
		requests[i] |= isChange
	}
}

// moveChanges moves the workload's share of the changes to rows that nobody reads. The share is exact, so that all turns are alike.
func (s *scene) moveChanges(requests []request, random *rand.Rand) {
	if s.unread == 0 {
		return
	}
	var changes []int
	for i, r := range requests {
		if r&isChange != 0 {
			changes = append(changes, i)
		}
	}
	moved := int(math.Round(float64(len(changes)) * s.unread / 100))
	for _, k := range random.Perm(len(changes))[:moved] {
		requests[changes[k]] = request(s.allRows+random.IntN(s.unreadRows)) | isChange
	}
}
