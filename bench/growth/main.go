// Growth looks for calls whose cost jumps as a service grows. It runs the methods of a cache at a usual size, and at 10
// and 100 times that size, and prints Markdown tables:
//
//	go run ./growth          # everything: the medians of three rounds
//	go run ./growth -short   # a smoke test at a hundredth of the sizes
//	go run ./growth -dimensions value,keys -rounds 1
//	go run ./growth -dimensions entries -setups replica -methods RemovePrefix-steady,Clear -steps 100
//
// # What runs
//
// One dimension grows at a time:
//
//   - entries: a cache holds 50,000 to 5,000,000 entries, with keys of 20 bytes and values of 100. With a replica both
//     nodes hold so many. With a peer only the second node does, because fills take much of the time.
//   - value: a slice of structs has 102 KiB to 10 MiB when serialized, in an empty cache of 128 MiB.
//   - keys: a call has 100 to 10,000 keys.
//
// The setups are "alone" (a cache without a node), "peer" (two nodes) and "replica" (two nodes with Replicas: 1). Each
// size of each setup gets a new process, which fills its caches once for all methods. Both nodes run in that process, and
// talk over loopback TCP. The first node makes the calls, and a call with one key uses a key of the second node. Loads take
// no time. methods.go describes the rows, and says which are left out.
//
// # What is counted
//
// A cell repeats its call for a tenth of a second, and then waits until the process is idle. It has the CPU time and the
// allocated bytes of the whole process, so the peer and background work count. Both are for one call, or for one entry,
// byte or key where the job itself grows. CPU time needs Linux.
//
// During a cell, the garbage collector runs only if memory gets short. One collection of millions of entries would
// outweigh the calls of whichever cell it met.
//
// A figure is marked, in bold and with its factor, if it is over three times the figure to its left, and the difference is
// more than noise: see metrics in marks.go. A second table has the wall time of the calls that can stall a service. It marks
// a call that takes over a second. Both tables mark unexpected failures. Marks do not change the exit status.
//
// # Results
//
// These results come from make bench-growth, on the Xeon that bench/README.md describes.
//
// Most calls cost about the same when a cache, a value or a batch grows a hundredfold. The CPU time of hits and Removes
// barely changed, and misses took no more per byte or per key.
//
// Keys, Resize and RemovePrefix cost more in a larger cache, because they scan the entries. Resize took about 1 µs per
// evicted entry. Resending the replicas that a paused process has missed costs more too, because whole groups of keys
// are sent again.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/peercache/peercache/bench/internal/program"
)

// A benchmark of the library makes 100 calls of RemovePrefix per second on a million entries. They took 8% of a core in a
// single process, and a total of 17% in a cluster of three.
//
//	go test -run '^$' -bench RemovePrefix -benchtime 1000x ./internal/clustertest/loads

func main() { program.Main("growth", work, run) }

// The dimensions and the setups.
const (
	byEntries, byValue, byKeys   = "entries", "value", "keys"
	alone, withPeer, withReplica = "alone", "peer", "replica"
)

// largest has the size of each dimension at step 100.
var largest = map[string]int{byEntries: 5_000_000, byValue: 10 << 20, byKeys: 10_000}

// patience limits a fill, and each cell. It is far more than they need on a busy machine.
const patience = 20 * time.Minute

// A plan holds the settings of the command line.
type plan struct {
	dimensions, setups, methods, steps []string

	builds []program.Build
	rounds int
	short  bool
}

func run(ctx context.Context, args []string, out, warn io.Writer) error {
	p := plan{builds: []program.Build{""}}
	flags := flag.NewFlagSet("growth", flag.ContinueOnError)
	flags.SetOutput(warn)
	listFlag(flags, &p.dimensions, "dimensions", byEntries, byValue, byKeys)
	listFlag(flags, &p.setups, "setups", alone, withPeer, withReplica)
	listFlag(flags, &p.methods, "methods", methodNames()...)
	listFlag(flags, &p.steps, "steps", "1", "10", "100")
	program.BuildsFlag(flags, &p.builds)
	flags.IntVar(&p.rounds, "rounds", 3, "number of `rounds`; the tables have their medians")
	flags.BoolVar(&p.short, "short", false, "run a smoke test: one round of short cells, at a hundredth of the sizes")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if flags.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q", flags.Arg(0))
	}
	if p.rounds < 1 {
		return errors.New("-rounds must be positive")
	}
	if p.short {
		p.rounds = 1
	}
	if !slices.ContainsFunc(p.dimensions, func(d string) bool { return len(p.jobs(d)) > 0 }) {
		return errors.New("none of these methods runs in these dimensions and setups")
	}
	for _, dimension := range p.dimensions {
		all, err := p.measure(ctx, dimension, warn)
		for _, build := range p.builds { // also after an error, because the finished cells may have taken minutes
			all[build].print(out, build.Label("peercache"), dimension, p.setups, p.sizes(dimension))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// measure runs all rounds of a dimension. The builds take turns, so that they meet the same load of the machine.
func (p *plan) measure(ctx context.Context, dimension string, progress io.Writer) (map[program.Build]results, error) {
	all := make(map[program.Build]results)
	for _, build := range p.builds {
		all[build] = make(results)
	}
	for round := range p.rounds {
		for _, j := range p.jobs(dimension) {
			for _, build := range p.builds {
				title := fmt.Sprintf("round %d, %s, %s %d, %s", round+1, build.Label("peercache"), dimension, j.Size, j.Setup)
				fmt.Fprint(progress, title, " ")
				begin := time.Now()
				err := j.collect(ctx, build, all[build], progress)
				fmt.Fprintf(progress, " %.1f s\n", time.Since(begin).Seconds())
				if err != nil {
					return all, fmt.Errorf("%s: %w", title, err)
				}
			}
		}
	}
	return all, nil
}

func (p *plan) jobs(dimension string) (jobs []job) {
	for _, setup := range p.setups {
		var names []string
		for _, m := range methods[any](dimension) {
			if slices.Contains(p.methods, m.name) && (m.setups == nil || slices.Contains(m.setups, setup)) {
				names = append(names, m.name)
			}
		}
		if names == nil {
			continue
		}
		for _, size := range p.sizes(dimension) {
			jobs = append(jobs, job{Dimension: dimension, Setup: setup, Size: size, Methods: names, Short: p.short})
		}
	}
	return jobs
}

func (p *plan) sizes(dimension string) (sizes []int) {
	for _, step := range p.steps {
		factor, _ := strconv.Atoi(step) // listFlag has checked it
		size := largest[dimension] * factor / 100
		if p.short {
			size /= 100
		}
		sizes = append(sizes, size)
	}
	return sizes
}

// listFlag defines a flag that selects some of the choices, and keeps their order.
func listFlag(flags *flag.FlagSet, chosen *[]string, name string, choices ...string) {
	*chosen = choices
	flags.Func(name, "a `list` with commas, of "+strings.Join(choices, ", ")+"; default all", func(list string) error {
		wanted := strings.Split(list, ",")
		for _, w := range wanted {
			if !slices.Contains(choices, w) {
				return fmt.Errorf("unknown name %q", w)
			}
		}
		*chosen = slices.DeleteFunc(slices.Clone(choices), func(c string) bool { return !slices.Contains(wanted, c) })
		return nil
	})
}
