package main

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/peercache/peercache/bench/internal/table"
)

// This file prints the tables.

// results has the samples of all rounds, for one build and dimension.
type results map[cell][]sample

type cell struct {
	method, setup string
	size          int
}

var unitNames = map[string]string{byEntries: "entry", byValue: "byte", byKeys: "key"}

func (r results) print(w io.Writer, library, dimension string, setups []string, sizes []int) {
	if len(r) == 0 {
		return
	}
	var cpuHeads, bytesHeads []string
	for _, size := range sizes {
		label := strconv.Itoa(size)
		if dimension == byValue {
			label = formatBytes(float64(size))
		}
		cpuHeads = append(cpuHeads, "CPU, "+label)
		bytesHeads = append(bytesHeads, "allocated, "+label)
	}
	fmt.Fprintf(w, "\n## %s: %s\n\n", library, dimension)
	table.Head(w, slices.Concat([]string{"method", "for each"}, cpuHeads, bytesHeads)...)
	var waits [][]string
	for _, m := range methods[any](dimension) {
		for _, setup := range setups {
			row := r.medians(m.name, setup, sizes)
			if row == nil {
				continue
			}
			name := m.name + ", " + setup
			if m.timed {
				for i, s := range row {
					waits = append(waits, append([]string{name, strconv.Itoa(sizes[i])}, s.waits(m.pace)...))
				}
			}
			if slices.ContainsFunc(row, func(s sample) bool { return s.Failed > 0 }) {
				name += " " + mark("(calls failed)")
			}
			table.Row(w, slices.Concat([]string{name, m.grows.label(unitNames[dimension])},
				cpuMetric.figures(row, sizes, m.grows.cpu), bytesMetric.figures(row, sizes, m.grows.bytes))...)
		}
	}
	if waits == nil {
		return
	}
	fmt.Fprintln(w)
	table.Head(w, "wall time", dimension, "calls", "failed", "longest call", "Gets that loaded or failed")
	for _, row := range waits {
		table.Row(w, row...)
	}
}

// medians returns a sample for each size, or nil if a size was not measured.
func (r results) medians(name, setup string, sizes []int) (row []sample) {
	for _, size := range sizes {
		rounds := r[cell{name, setup, size}]
		if rounds == nil {
			return nil
		}
		row = append(row, sample{
			CPU:     table.Median(rounds, cpuMetric.of),
			Bytes:   table.Median(rounds, bytesMetric.of),
			Calls:   table.Median(rounds, func(s sample) float64 { return s.Calls }),
			Failed:  table.Median(rounds, func(s sample) float64 { return s.Failed }),
			Longest: table.Median(rounds, func(s sample) float64 { return s.Longest }),
			Lost:    table.Median(rounds, func(s sample) float64 { return s.Lost }),
		})
	}
	return row
}

// waits returns the sample's figures for the table of wall times.
func (s sample) waits(p pace) []string {
	count := func(n float64) string { return strconv.FormatFloat(n, 'f', -1, 64) }
	lost := ""
	if p == steady {
		lost = count(s.Lost)
	}
	longest := markIf(s.Longest > float64(time.Second), formatTime(s.Longest))
	return []string{count(s.Calls), markIf(s.Failed > 0, count(s.Failed)), longest, lost}
}

func (s scaling) label(unit string) string {
	switch {
	case s.bytes:
		return unit
	case s.cpu:
		return unit + " (CPU), call"
	}
	return "call"
}

func formatTime(nanos float64) string { return scaled(nanos, 1000, "ns", "µs", "ms", "s") }
func formatBytes(n float64) string    { return scaled(n, 1024, "B", "KiB", "MiB", "GiB") }

func scaled(n, base float64, units ...string) string {
	for n >= base && len(units) > 1 {
		n, units = n/base, units[1:]
	}
	if n < 10 {
		return fmt.Sprintf("%.1f %s", n, units[0])
	}
	return fmt.Sprintf("%.0f %s", n, units[0])
}
