package main

import (
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/peercache/peercache/bench/internal/program"
	"github.com/peercache/peercache/bench/internal/table"
)

// A series holds the samples of a contender, one for each run.
type series struct {
	name    string
	samples []sample
}

// addTurn adds a turn to the sample of its run, which begins with round 0. So the figures of a run are quotients of sums, and a turn with
// a garbage collection counts with its weight. A median of turns would drop it.
func (s *series) addTurn(x sample, round int) {
	if round == 0 {
		s.samples = append(s.samples, sample{})
	}
	sum := &s.samples[len(s.samples)-1]
	sum.add(x.counts)
	sum.took += x.took
	sum.loads += x.loads
	sum.cpu += x.cpu
	sum.activity, sum.resident = sum.activity.Plus(x.activity), x.resident
}

// A column is a figure of a sample. It is NaN or infinite if the sample does not have it.
type column struct {
	name     string
	decimals int
	of       func(sample) float64
	compared bool // the table of ratios has it too
}

// report prints the tables of a scene. results has the series of each pace, and the first of these is that of the harness.
func report(out io.Writer, s *scene, results [][]series) {
	for i, all := range results {
		reportPace(out, s, s.paces[i].rate, all)
		reportActivity(out, all)
	}
	if s.removes && len(results) > 1 {
		reportRates(out, s, results)
	}
}

func reportPace(out io.Writer, s *scene, rate int, all []series) {
	overhead, all := all[0], lessHarness(all[1:], all[0])
	columns := columnsOf(s)
	fmt.Fprintf(out, "\n## A service: %s\n\n", s.title(rate))
	head := []string{""}
	for _, c := range columns {
		head = append(head, c.name)
	}
	if s.removes {
		head = append(head, "CPU for each peer, µs")
	} else {
		head = append(head, "collections", "old values per million")
	}
	table.Head(out, head...)
	for _, x := range all {
		cells := []string{x.label()}
		for _, c := range columns {
			cells = append(cells, format(table.Median(x.samples, c.of), c.decimals))
		}
		switch total := x.total(); {
		case !s.removes: // of all runs: a median would hide rare ones
			cells = append(cells, strconv.FormatInt(total.Collections, 10), format(math.Ceil(1e6*float64(total.Old)/float64(total.Gets)), 0))
		case strings.HasPrefix(x.name, ours):
			cells = append(cells, format(table.Median(x.samples, sample.cpuMicros)/float64(s.processes-1), 1))
		default:
			cells = append(cells, "")
		}
		table.Row(out, cells...)
	}
	if cpu := format(table.Median(overhead.samples, sample.cpuMicros), 1); cpu != "" {
		fmt.Fprintf(out, "\nCPU time and memory do not include the %s µs for a request and the %s MiB that the service takes without a cache.\n",
			cpu, format(table.Median(overhead.samples, sample.residentMiB), 0))
	}
	reportRatios(out, slices.DeleteFunc(columns, func(c column) bool { return !c.compared }), all)
}

func columnsOf(s *scene) []column {
	cpu := column{"CPU, µs", 1, sample.cpuMicros, true}
	cores := column{"busy cores", 2, func(x sample) float64 { return known(x.cpu) / x.took.Seconds() }, false}
	removal := func(name string, part float64, compared bool) column {
		return column{name, 2, func(x sample) float64 { return known(micros(x.Removals.Quantile(part))) / 1000 }, compared}
	}
	if s.removes {
		return []column{removal("Remove p50, ms", 0.5, true), removal("Remove p99, ms", 0.99, false), cores, cpu}
	}
	return []column{
		{"loads, %", 2, func(x sample) float64 { return percent(x.loads, x.Gets) }, true},
		{"local, %", 1, func(x sample) float64 { return percent(x.Local, x.Gets) }, false},
		{"hot and remote, %", 1, func(x sample) float64 { return percent(x.HotFar, x.Hot) }, false},
		{"mean, µs", 0, func(x sample) float64 { return micros(x.Time) / float64(x.Gets) }, true},
		{"p50, µs", 1, func(x sample) float64 { return micros(x.Latency.Quantile(0.5)) }, false},
		{"p99, µs", 0, func(x sample) float64 { return micros(x.Latency.Quantile(0.99)) }, false},
		removal("Remove p50, ms", 0.5, false),
		cores,
		cpu,
		{"CPU with the service, µs", 1, sample.wholeMicros, true},
		{"resident, MiB", 0, sample.residentMiB, true},
	}
}

// reportRatios prints the ratios of peercache to each other contender, if peercache was measured.
func reportRatios(out io.Writer, columns []column, all []series) {
	i := slices.IndexFunc(all, func(x series) bool { return x.name == ours })
	if i < 0 || len(all) == 1 {
		return
	}
	fmt.Fprint(out, "\nRatios within runs, as median (least to most):\n\n")
	head := []string{""}
	for _, c := range columns {
		head = append(head, c.name)
	}
	table.Head(out, head...)
	for _, other := range slices.Concat(all[:i], all[i+1:]) {
		cells := []string{ours + " / " + other.name}
		for _, c := range columns {
			cells = append(cells, ratio(all[i].samples, other.samples, c.of))
		}
		table.Row(out, cells...)
	}
}

// reportActivity prints counts that explain the CPU time, and depend less on the machine.
func reportActivity(out io.Writer, all []series) {
	fmt.Fprint(out, "\nCounts for 1,000 requests, of the whole service:\n\n")
	table.Head(out, "", "changes", "calls of read", "calls of write", "sleeps")
	for _, x := range all {
		var sum program.Activity
		for _, s := range x.samples {
			sum = sum.Plus(s.activity)
		}
		total := x.total()
		perThousand := func(n int64) string { return format(1000*known(float64(n))/float64(total.Requests), 0) }
		table.Row(out, x.name, format(10*percent(total.Changes, total.Requests), 1), perThousand(sum.Reads), perThousand(sum.Writes), perThousand(sum.Sleeps))
	}
}

// reportRates prints the CPU time of peercache at each rate, relative to that of each contender at each rate.
func reportRates(out io.Writer, s *scene, results [][]series) {
	mine := slices.IndexFunc(results[0], func(x series) bool { return x.name == ours })
	if mine < 0 {
		return
	}
	fmt.Fprintf(out, "\n## Across rates: %s\n\nThe CPU time of a request with peercache, divided by that of the row, within runs:\n\n", s)
	head, net := []string{""}, make([][]series, len(results))
	for i, at := range s.paces {
		head, net[i] = append(head, fmt.Sprintf("%s at %d", ours, at.rate)), lessHarness(results[i], results[i][0])
	}
	table.Head(out, head...)
	for other := 1; other < len(net[0]); other++ { // 0 is the harness
		for i, at := range s.paces {
			cells := []string{fmt.Sprintf("%s at %d", net[i][other].name, at.rate)}
			for _, all := range net {
				cells = append(cells, ratio(all[mine].samples, net[i][other].samples, sample.cpuMicros))
			}
			table.Row(out, cells...)
		}
	}
}

// ratio returns the median and the range of the ratios within runs. It returns "" if a run has none.
func ratio(mine, other []sample, of func(sample) float64) string {
	ratios := make([]float64, len(mine))
	for i := range ratios {
		if ratios[i] = of(mine[i]) / of(other[i]); !finite(ratios[i]) || ratios[i] < 0 {
			return ""
		}
	}
	if len(ratios) == 1 {
		return format(ratios[0], 2)
	}
	return fmt.Sprintf("%.2f (%.2f to %.2f)", table.Median(ratios, func(r float64) float64 { return r }), slices.Min(ratios), slices.Max(ratios))
}

// lessHarness subtracts the CPU time and the memory of the harness in the same run from all samples.
func lessHarness(all []series, harness series) []series {
	all = slices.Clone(all)
	for i := range all {
		all[i].samples = slices.Clone(all[i].samples)
		for n, h := range harness.samples {
			all[i].samples[n].harnessCPU = h.cpu
			all[i].samples[n].resident -= h.resident
		}
	}
	return all
}

// label returns the name, and the share of failed requests if there were any.
func (s series) label() string {
	if total := s.total(); total.Failed > 0 {
		return fmt.Sprintf("%s (%.2g %% failed)", s.name, percent(total.Failed, total.Requests))
	}
	return s.name
}

func (s series) total() (total counts) {
	for _, x := range s.samples {
		total.add(x.counts)
	}
	return total
}

// cpuMicros returns the CPU time of a request, less that of the harness.
func (s sample) cpuMicros() float64 { return 1e6 * (known(s.cpu) - s.harnessCPU) / float64(s.Requests) }

// wholeMicros includes the harness. Its ratios vary less, because a subtraction magnifies the noise.
func (s sample) wholeMicros() float64 { return 1e6 * known(s.cpu) / float64(s.Requests) }

func (s sample) residentMiB() float64 { return known(float64(s.resident)) / (1 << 20) }

// known returns NaN for the 0 of a system that does not tell a figure.
func known(v float64) float64 {
	if v == 0 {
		return math.NaN()
	}
	return v
}

func percent(part, all int64) float64 { return 100 * float64(part) / float64(all) }
func micros(d time.Duration) float64  { return float64(d) / float64(time.Microsecond) }
func finite(v float64) bool           { return !math.IsNaN(v) && !math.IsInf(v, 0) }

func format(v float64, decimals int) string {
	if !finite(v) {
		return ""
	}
	return strconv.FormatFloat(v, 'f', decimals, 64)
}
