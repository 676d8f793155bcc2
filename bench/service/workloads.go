package main

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"slices"

	"github.com/peercache/peercache/bench/internal/trace"
)

// A workload says which rows the requests are for.
type workload struct {
	name, title string
	writes      float64 // the percentage of requests that change their row
	unread      float64 // the percentage of the changes that go to further rows, which nobody reads

	// The rows come from a trace in this file, or else from a Zipf distribution over so many
	// rows for each 64 MiB of a process's cache.
	file string
	rows int

	everywhere bool // each process has room for all rows, and begins with its copies; otherwise one process reads each row
	removes    bool // all requests are changes, whatever -writes says
}

const oltpFile = "arc-oltp.gz" // a database server: N. Megiddo, D. S. Modha, ARC, FAST 2003

var workloads = []workload{
	{name: "fits", title: "values that fit into each process", writes: 1, rows: 30_000, everywhere: true},
	// Redis tells no client of such a change, while peercache tells every process. The share is arbitrary: nearly all.
	{name: "unread", title: "changes of rows that nobody holds", writes: 1, unread: 96, rows: 30_000, everywhere: true},
	{name: "cluster", title: "values that fit only into the cluster", writes: 2, rows: 200_000},
	{name: "oltp", title: "the trace of a database server", writes: 2, file: oltpFile},
	{name: "removes", title: "only changes", writes: 100, rows: 30_000, removes: true},
}

func (w workload) String() string { return w.name }

const (
	// skew is the exponent of the Zipf distribution, as in YCSB (B. F. Cooper et al., SoCC 2010).
	skew = 0.99

	// hottest is the number of rows that count as hot. Arbitrary.
	hottest = 50
)

// A request reads or changes a row. Its highest bits are flags, and the others are the number of the row.
type request uint32

const (
	isChange request = 1 << 31
	isHot    request = 1 << 30 // the row is one of the hottest
)

func (r request) row() int { return int(r &^ (isChange | isHot)) }

// A scene is what one start of the processes measures. All stores get its requests.
type scene struct {
	workload
	processes int
	callers   int // as in the plan

	allRows    int         // that are read
	unreadRows int         // they follow allRows in the origin, and are only changed
	history    [][]request // changes that precede everything else; each list is answered before the next begins
	warm       [][]request // likewise, the requests that fill the caches
	paces      []pace
}

// A pace is a rate at which a scene is measured. It has a table.
type pace struct {
	rate         int         // requests per second, of all processes together
	leads, turns [][]request // by round
}

func (s *scene) title(rate int) string {
	title := s.String()
	if s.callers > 0 {
		return title + ", at full speed"
	}
	return fmt.Sprintf("%s, %d requests a second", title, rate)
}

func (s *scene) String() string {
	text := fmt.Sprintf("%s, %d processes", s.workload.title, s.processes)
	if !s.removes {
		text += fmt.Sprintf(", %g %% changes", s.writes)
	}
	return text
}

// scenes returns all scenes. So a fault in any of them shows before the first is measured.
func (p *plan) scenes() ([]*scene, error) {
	var all []*scene
	for _, w := range p.workloads {
		shares := p.writes
		if shares == nil || w.removes {
			shares = []float64{w.writes}
		}
		for _, processes := range p.processes {
			for _, w.writes = range shares {
				s, err := p.newScene(w, processes)
				if err != nil {
					return nil, fmt.Errorf("%s: %w", w.name, err)
				}
				all = append(all, s)
			}
		}
	}
	return all, nil
}

func (p *plan) newScene(w workload, processes int) (*scene, error) {
	s := &scene{workload: w, processes: processes, callers: p.callers}
	rates, warm := p.rates, p.warm
	if w.removes {
		rates, warm = p.removes, min(warm, 1000) // enough to open the connections
	}
	lead := func(rate int) int { return int(p.lead.Seconds() * float64(rate)) }
	turn := func(rate int) int { return max(int(p.turn.Seconds()*float64(rate)), 1) }
	total := warm
	for _, rate := range rates {
		total += p.rounds * (lead(rate) + turn(rate))
	}
	accesses, err := p.accesses(w, total)
	if err != nil {
		return nil, err
	}
	s.allRows = accesses.Objects
	if w.unread > 0 {
		s.unreadRows = s.allRows
	}
	rest := requestsOf(accesses)
	random := rand.New(rand.NewPCG(1, 5))
	take := func(n int) (taken []request) {
		taken, rest = rest[:n], rest[n:]
		fixChanges(taken, w.writes, random)
		s.moveChanges(taken, random)
		return taken
	}
	s.history = s.earlierChanges(p.history)
	s.warm = append(s.preload(), take(warm))
	for _, rate := range rates {
		at := pace{rate: rate}
		for range p.rounds {
			at.leads, at.turns = append(at.leads, take(lead(rate))), append(at.turns, take(turn(rate)))
		}
		s.paces = append(s.paces, at)
	}
	return s, nil
}

// accesses returns n accesses of a workload. They are the same at every call.
func (p *plan) accesses(w workload, n int) (trace.Trace, error) {
	if w.file != "" {
		t, err := trace.Read(filepath.Join(p.traces, w.file))
		if err == nil && len(t.Accesses) < n { // a second pass would find every row in the cache
			err = fmt.Errorf("the trace has %d accesses, and the run needs %d: lower -warm, -rounds, -lead, -time or -rate", len(t.Accesses), n)
		}
		return t.Head(n), err
	}
	t := trace.Trace{Objects: w.rows * p.mib / 64, Accesses: make([]uint32, n)}
	rank := trace.Zipf(rand.New(rand.NewPCG(1, 1)), skew, t.Objects)
	for i := range t.Accesses {
		t.Accesses[i] = uint32(rank())
	}
	return t, nil
}

// requestsOf returns a read for each access, and marks the hottest rows.
func requestsOf(t trace.Trace) []request {
	counts, byHeat := make([]int, t.Objects), make([]int, t.Objects)
	for _, row := range t.Accesses {
		counts[row]++
	}
	for row := range byHeat {
		byHeat[row] = row
	}
	slices.SortStableFunc(byHeat, func(a, b int) int { return cmp.Compare(counts[b], counts[a]) })
	flags := make([]request, t.Objects)
	for _, row := range byHeat[:min(hottest, t.Objects)] {
		flags[row] = isHot
	}
	requests := make([]request, len(t.Accesses))
	for i, row := range t.Accesses {
		requests[i] = request(row) | flags[row]
	}
	return requests
}

// preload returns reads of all rows of an artificial workload, in random order. A service that has
// run for some time has seen its rare rows too, but a Zipf distribution takes millions of requests for that.
func (s *scene) preload() [][]request {
	if s.file != "" || s.removes {
		return nil
	}
	if s.everywhere {
		return s.steadyPreload()
	}
	var once []request
	for _, row := range rand.New(rand.NewPCG(1, 3)).Perm(s.allRows) {
		once = append(once, request(row))
	}
	return [][]request{once}
}
