package main

import (
	"fmt"
	"io"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/peercache/peercache/bench/internal/table"
)

// A series holds the samples of a contender, by round.
type series struct {
	name    string
	samples []sample
}

// A column is a figure of a sample. It is NaN or infinite if the sample does not have it.
type column struct {
	name     string
	decimals int
	of       func(sample) float64
	compared bool // the table of ratios has it too
}

// report prints the tables of a scene. The first series is that of the harness.
func report(out io.Writer, s *scene, all []series) {
	overhead, all := all[0], lessHarness(all[1:], all[0])
	columns := columnsOf(s)
	fmt.Fprintf(out, "\n## A service: %s\n\n", s.title())
	head := []string{""}
	for _, c := range columns {
		head = append(head, c.name)
	}
	if s.removes {
		head = append(head, "CPU for each peer, µs")
	} else {
		head = append(head, "old values per million")
	}
	table.Head(out, head...)
	for _, x := range all {
		cells := []string{x.label()}
		for _, c := range columns {
			cells = append(cells, format(table.Median(x.samples, c.of), c.decimals))
		}
		last := ""
		switch total := x.total(); {
		case !s.removes: // of all rounds: a median would hide rare ones
			last = format(math.Ceil(1e6*float64(total.Old)/float64(total.Gets)), 0)
		case strings.HasPrefix(x.name, ours):
			last = format(table.Median(x.samples, sample.cpuMicros)/float64(s.processes-1), 1)
		}
		table.Row(out, append(cells, last)...)
	}
	if cpu := format(table.Median(overhead.samples, sample.cpuMicros), 1); cpu != "" {
		fmt.Fprintf(out, "\nThe CPU times do not include the %s µs that the benchmark itself takes for a request.\n", cpu)
	}
	reportRatios(out, slices.DeleteFunc(columns, func(c column) bool { return !c.compared }), all)
}

func columnsOf(s *scene) []column {
	cpu := column{"CPU, µs", 1, sample.cpuMicros, true}
	if s.removes {
		return []column{cpu}
	}
	return []column{
		{"loads, %", 2, func(x sample) float64 { return percent(x.loads, x.Gets) }, true},
		{"local, %", 1, func(x sample) float64 { return percent(x.Local, x.Gets) }, false},
		{"hot and remote, %", 1, func(x sample) float64 { return percent(x.HotFar, x.Hot) }, false},
		{"mean, µs", 0, func(x sample) float64 { return micros(x.Time) / float64(x.Gets) }, true},
		{"p50, µs", 1, func(x sample) float64 { return micros(x.Latency.Quantile(0.5)) }, false},
		{"p99, µs", 0, func(x sample) float64 { return micros(x.Latency.Quantile(0.99)) }, false},
		cpu,
		{"resident, MiB", 0, func(x sample) float64 { return known(float64(x.resident)) / (1 << 20) }, true},
	}
}

// reportRatios prints the ratios of peercache to each other contender, if peercache was measured.
func reportRatios(out io.Writer, columns []column, all []series) {
	i := slices.IndexFunc(all, func(x series) bool { return x.name == ours })
	if i < 0 || len(all) == 1 {
		return
	}
	fmt.Fprint(out, "\nRatios within rounds, as median (least to most):\n\n")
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

// ratio returns the median and the range of the ratios within rounds. It returns "" if a round has none.
func ratio(mine, other []sample, of func(sample) float64) string {
	ratios := make([]float64, len(mine))
	for i := range ratios {
		if ratios[i] = of(mine[i]) / of(other[i]); !finite(ratios[i]) || ratios[i] < 0 {
			return ""
		}
	}
	return fmt.Sprintf("%.2f (%.2f to %.2f)", table.Median(ratios, func(r float64) float64 { return r }), slices.Min(ratios), slices.Max(ratios))
}

// lessHarness subtracts the CPU time of the harness in the same round from all samples.
func lessHarness(all []series, harness series) []series {
	all = slices.Clone(all)
	for i := range all {
		all[i].samples = slices.Clone(all[i].samples)
		for round := range all[i].samples {
			all[i].samples[round].cpu -= harness.samples[round].cpu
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

// cpuMicros returns the CPU time of a request.
func (s sample) cpuMicros() float64 { return 1e6 * known(s.cpu) / float64(s.Requests) }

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
