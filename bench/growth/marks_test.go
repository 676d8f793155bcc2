package main

import (
	"strings"
	"testing"
)

func TestOnlySteepGrowthAboveNoiseIsMarked(t *testing.T) {
	for _, tt := range []struct {
		name                string
		small, large, calls float64
		jobGrows            bool
		want                string
	}{
		{"threefold", 10e3, 30e3, 1e4, false, "30 µs"},
		{"over threefold", 10e3, 31e3, 1e4, false, "**31 µs (×3.1)**"},
		{"nanoseconds", 50, 500, 1e6, false, "500 ns"},
		{"a timer beside a single call", 1e5, 2e6, 1, false, "2.0 ms"},
		{"a slow single call", 1e6, 60e6, 1, false, "**60 ms (×60)**"},
		{"from nothing", 0, 60e6, 1, false, "**60 ms (over ×999)**"},
		{"a linear job", 1e6, 10e6, 10, true, "10 ns"},
		{"a quadratic job", 1e6, 100e6, 10, true, "**100 ns (×10)**"},
	} {
		row := []sample{{CPU: tt.small, Calls: tt.calls}, {CPU: tt.large, Calls: tt.calls}}
		if got := cpuMetric.figures(row, []int{1e5, 1e6}, tt.jobGrows)[1]; got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestTablesMarkWhatMostRoundsShow(t *testing.T) {
	fine := sample{CPU: 1e5, Bytes: 1 << 20, Calls: 1, Longest: 1e5}
	bad := sample{CPU: 1e7, Bytes: 8 << 20, Calls: 1, Failed: 1, Longest: 2e9}
	tables := func(rounds ...sample) string {
		var out strings.Builder
		r := results{{"Clear", withPeer, 1}: {fine}, {"Clear", withPeer, 10}: rounds}
		r.print(&out, "peercache", byEntries, []string{alone, withPeer}, []int{1, 10})
		return out.String()
	}
	if got := tables(fine, bad, fine); strings.Contains(got, "**") {
		t.Errorf("one bad round of three: got %s, want no mark", got)
	}
	for _, want := range []string{"**10 ms (×100)**", "**8.0 MiB (×8)**", "**(calls failed)**", "| **1** | **2.0 s** |"} {
		if got := tables(bad, fine, bad); !strings.Contains(got, want) {
			t.Errorf("two bad rounds of three: got %s, want %s in it", got, want)
		}
	}
}
