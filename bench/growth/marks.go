package main

import "fmt"

// This file decides which figures are marked.

// steep is the factor by which a cost may grow in one step without a mark.
const steep = 3

// A metric is a cost that the tables show.
type metric struct {
	of     func(sample) float64
	format func(float64) string

	// A difference is noise up to callNoise for each call, plus cellNoise for all calls of a cell together.
	callNoise, cellNoise float64
}

// The metrics. A call in a large heap can lose 2 µs to misses of the processor's caches. Timers and the nodes' own traffic
// can add some milliseconds and buffers to a cell, which matters if the cell has few calls.
var (
	cpuMetric   = metric{of: func(s sample) float64 { return s.CPU }, format: formatTime, callNoise: 2e3, cellNoise: 5e6}
	bytesMetric = metric{of: func(s sample) float64 { return s.Bytes }, format: formatBytes, callNoise: 256, cellNoise: 1 << 20}
)

// figures returns the texts of a row's costs, with marks. If the job grows, they are for each unit of the size.
func (m metric) figures(row []sample, sizes []int, jobGrows bool) (texts []string) {
	var previous float64
	for i, s := range row {
		units := 1.0
		if jobGrows {
			units = float64(sizes[i])
		}
		cost := m.of(s) / units
		noise := (m.callNoise + m.cellNoise/s.Calls) / units
		text := m.format(cost)
		if i > 0 && cost > steep*previous && cost-previous > noise {
			text = mark(text + formatFactor(cost/previous))
		}
		texts = append(texts, text)
		previous = cost
	}
	return texts
}

func mark(text string) string { return "**" + text + "**" }

func markIf(isBad bool, text string) string {
	if isBad {
		return mark(text)
	}
	return text
}

func formatFactor(factor float64) string {
	if factor > 999 { // the smaller figure is about 0, so the digits would mean nothing
		return " (over ×999)"
	}
	return fmt.Sprintf(" (×%.3g)", factor)
}
