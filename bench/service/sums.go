package main

import (
	"fmt"
	"io"
	"slices"
	"strconv"

	"github.com/peercache/peercache/bench/internal/table"
)

// reportSums prints the tables of -sockets for one pace. The first series is that of the harness. Each figure is a quotient of sums
// over all rounds, so a turn with a garbage collection counts with its weight, which a median would drop.
func reportSums(out io.Writer, all []series) {
	fmt.Fprint(out, "\nSums of all rounds, of the whole service, with requests on sockets. The counts are for 1,000 requests:\n\n")
	table.Head(out, "", "CPU, µs", "of that, the cache", "changes", "calls of read", "calls of write", "sleeps")
	harness := all[0].sum()
	for _, x := range all {
		s := x.sum()
		perThousand := func(n int64) string { return format(1000*known(float64(n))/float64(s.Requests), 0) }
		table.Row(out, x.label(), format(s.cpuMicros(), 1), format(s.cpuMicros()-harness.cpuMicros(), 1),
			strconv.FormatFloat(10*percent(s.Changes, s.Requests), 'f', 1, 64),
			perThousand(s.activity.Reads), perThousand(s.activity.Writes), perThousand(s.activity.Sleeps))
	}
	i := slices.IndexFunc(all, func(x series) bool { return x.name == ours })
	if i < 0 || len(all) == 2 {
		return
	}
	fmt.Fprint(out, "\nRatios of the sums of CPU time:\n\n")
	table.Head(out, "", "the whole service", "the cache")
	mine, base := all[i].sum().cpuMicros(), harness.cpuMicros()
	for _, x := range slices.Concat(all[1:i], all[i+1:]) {
		other, net := x.sum().cpuMicros(), ""
		if min(mine, other) > base { // otherwise noise exceeds the time of a cache
			net = format((mine-base)/(other-base), 2)
		}
		table.Row(out, ours+" / "+x.name, format(mine/other, 2), net)
	}
}

// sum returns the counts, the CPU time and the activity of all rounds.
func (s series) sum() sample {
	total := sample{counts: s.total()}
	for _, x := range s.samples {
		total.cpu, total.activity = total.cpu+x.cpu, total.activity.Plus(x.activity)
	}
	return total
}
