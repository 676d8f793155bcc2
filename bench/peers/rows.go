package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/peercache/peercache/bench/internal/program"
)

// A row is a size of values and a number of concurrent callers.
type row struct {
	size    int // in bytes
	callers int
	batch   int  // keys in each GetMany; 0 for single Gets
	sealed  bool // include encrypted alternatives
	structs bool // include those whose values are structs
}

// rows are all rows.
var rows = []row{
	{size: 100, callers: 256, sealed: true},
	{size: 100, callers: 64},
	{size: 100, callers: 16},
	{size: 100, callers: 1},
	{size: 300, callers: 256, sealed: true, structs: true},
	{size: 1 << 10, callers: 256},
	{size: 64 << 10, callers: 64},
	{size: 64 << 10, callers: 4},
	{size: 64 << 10, callers: 1},
	{size: 1 << 20, callers: 64},
	{size: 1 << 20, callers: 4},
	{size: 1 << 20, callers: 1, sealed: true},
	{size: 100, callers: 8, batch: 100, sealed: true},
	{size: 1 << 10, callers: 8, batch: 100, sealed: true},
}

// name returns the row's name on the command line.
func (r row) name() string {
	name := r.unit("") + "x" + strconv.Itoa(r.callers)
	if r.batch > 0 {
		return "many-" + name
	}
	return name
}

func (r row) label() string { return r.name() }

// title returns the title of the row's table.
func (r row) title() string {
	if r.batch > 0 {
		return fmt.Sprintf("GetMany of %d keys of %s, %d callers", r.batch, r.unit(" "), r.callers)
	}
	if r.callers == 1 {
		return r.unit(" ") + ", 1 caller"
	}
	return fmt.Sprintf("%s, %d callers", r.unit(" "), r.callers)
}

func (r row) unit(space string) string {
	switch {
	case r.size >= 1<<20:
		return strconv.Itoa(r.size>>20) + space + "MiB"
	case r.size >= 1<<10:
		return strconv.Itoa(r.size>>10) + space + "KiB"
	}
	return strconv.Itoa(r.size) + space + "B"
}

// keys returns the number of keys. Their values take at most 16 MiB, unless
// there are more callers: each has keys of its own, because most libraries send
// a single request for callers that wait for the same key.
func (r row) keys() int {
	const most, held = 1024, 16 << 20
	return max(min(most, held/r.size), r.callers*max(r.batch, 1))
}

// A pair is the server and the client of an alternative.
type pair struct {
	name           string
	server, client *program.Child
	pids           []int // of the processes that do the work
}

// starting limits the time for the start of a process, and the additional time
// for a burst. Both normally take about a second, and a few on a busy machine.
const starting = 30 * time.Second

// turns runs all alternatives of a row in turns, and returns their samples.
func (p *plan) turns(ctx context.Context, r row) (samples []series, err error) {
	var pairs []*pair
	defer func() {
		for _, pair := range pairs {
			err = errors.Join(err, pair.stop())
		}
		if ctx.Err() != nil { // the cause of all errors
			err = ctx.Err()
		}
	}()
	for round := range p.rounds + 1 {
		i := 0
		for _, a := range p.stores {
			if a.sealed && !r.sealed || a.structs && !r.structs || r.batch > 0 && !a.batches {
				continue
			}
			if round == 0 {
				pair := &pair{name: a.label()}
				pairs = append(pairs, pair)
				samples = append(samples, series{name: a.label(), alternative: a.name})
				if err := pair.start(ctx, a.build, p.job(a, r)); err != nil {
					return nil, err
				}
			}
			s, err := pairs[i].burst(p.burst)
			if err != nil || ctx.Err() != nil {
				return nil, err
			}
			if s.Failed > 0 {
				fmt.Fprintf(p.warn, "peers: %s, %s: %d of %d Gets failed: %s\n", r.title(), a.label(), s.Failed, s.Gets+s.Failed, s.Error)
			}
			if round > 0 { // the first round only warms up
				samples[i].samples = append(samples[i].samples, s)
			}
			i++
		}
	}
	return samples, nil
}

// job returns the job for both processes of a pair.
func (p *plan) job(a alternative, r row) job {
	return job{Alternative: a.name, Size: r.size, Structs: a.structs, Callers: r.callers, Batch: r.batch, Keys: r.keys(), Heap: p.heap}
}

// start starts both processes. The caller must call stop even if start fails.
func (p *pair) start(ctx context.Context, build program.Build, j job) error {
	var at place
	var err error
	if p.server, err = build.Start(ctx, j); err != nil {
		return err
	}
	if err := p.server.Answer(starting, &at); err != nil {
		return fmt.Errorf("%s: the server: %w", p.name, err)
	}
	j.Server = at.Address
	if p.client, err = build.Start(ctx, j); err != nil {
		return err
	}
	var ready bool
	if err := p.client.Answer(starting, &ready); err != nil {
		return fmt.Errorf("%s: the client: %w", p.name, err)
	}
	p.pids = []int{at.Pid, p.client.PID()}
	return nil
}

// burst runs the pair once.
func (p *pair) burst(d time.Duration) (sample, error) {
	var s sample
	before := program.CPUSeconds(p.pids...)
	if err := p.client.Send(burst{Time: d}); err != nil {
		return s, fmt.Errorf("%s: %w", p.name, err)
	}
	if err := p.client.Answer(d+starting, &s); err != nil {
		return s, fmt.Errorf("%s: %w", p.name, err)
	}
	if s.Gets == 0 {
		return s, fmt.Errorf("%s: no Get succeeded: %s", p.name, s.Error)
	}
	s.CPU = program.CPUSeconds(p.pids...) - before
	return s, nil
}

// stop ends both processes, the client first.
func (p *pair) stop() error {
	var errs []error
	for _, c := range []*program.Child{p.client, p.server} {
		if c == nil {
			continue
		}
		if err := c.Stop(); err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", p.name, err))
		}
	}
	return errors.Join(errs...)
}
