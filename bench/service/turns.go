package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"time"

	"github.com/peercache/peercache/bench/internal/program"
)

// A contender is a store in one configuration. It has a row in each table.
type contender struct {
	store
	build    program.Build
	memLimit float64 // GOMEMLIMIT as a multiple of MaxBytes; 0 for none
}

func (c contender) label() string {
	if c.memLimit > 0 {
		return fmt.Sprintf("%s-limit-%g", c.name, c.memLimit)
	}
	return c.build.Label(c.name)
}

// contenders returns a contender for each store. peercache has further ones, for other builds and for limits.
func contenders(chosen []store, builds []program.Build, memLimits []float64) []contender {
	var all []contender
	for _, s := range chosen {
		all = append(all, contender{store: s})
		if s.name != ours {
			continue
		}
		for _, b := range builds {
			all = append(all, contender{store: s, build: b})
		}
		for _, limit := range memLimits {
			all = append(all, contender{store: s, memLimit: limit})
		}
	}
	return all
}

// warmCallers is the number of callers in each process before the first round: enough to keep two
// cores busy while each request waits for the origin.
const warmCallers = 64

// measure returns the samples of all contenders in a scene. The first series is that of the harness.
func (p *plan) measure(ctx context.Context, s *scene) ([]series, error) {
	entrants := append([]contender{{store: harness}}, p.contenders...)
	all := make([]series, len(entrants))
	for range p.starts {
		samples, err := p.takeTurns(ctx, s, entrants)
		if err != nil {
			return nil, err
		}
		for i, c := range entrants {
			all[i] = series{name: c.label(), samples: append(all[i].samples, samples[i]...)}
		}
	}
	return all, nil
}

// takeTurns starts a cluster for each contender, and returns its samples of all rounds.
func (p *plan) takeTurns(ctx context.Context, s *scene, entrants []contender) (samples [][]sample, err error) {
	clusters := make([]*cluster, len(entrants))
	for i, c := range entrants {
		clusters[i] = &cluster{name: c.label()}
	}
	defer func() {
		for _, c := range clusters {
			err = errors.Join(err, c.stop())
		}
		if ctx.Err() != nil { // the cause of all errors
			err = ctx.Err()
		}
	}()
	for i, c := range entrants {
		j := job{Store: c.name, Processes: s.processes, Rows: s.allRows, MaxBytes: int64(p.mib) << 20, Replicas: p.replicas, MemLimit: c.memLimit}
		if err := clusters[i].start(ctx, c, j); err != nil {
			return nil, fmt.Errorf("%s: %w", c.label(), err)
		}
	}
	select {
	case <-time.After(p.settle):
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	for _, c := range clusters {
		for _, requests := range s.warm {
			if _, err := c.serve(batch{Requests: requests, Callers: warmCallers}); err != nil {
				return nil, err
			}
		}
	}
	samples = make([][]sample, len(clusters))
	for round := range p.rounds {
		for k := range clusters {
			i := (k + round) % len(clusters) // no store is always the first
			x, err := p.takeTurn(clusters[i], s, round)
			if err != nil {
				return nil, err
			}
			samples[i] = append(samples[i], x)
		}
	}
	return samples, nil
}

// takeTurn runs a cluster for one round. Its copies have aged while it waited for the others, so
// the turn follows a lead-in that is not measured.
func (p *plan) takeTurn(c *cluster, s *scene, round int) (sample, error) {
	b := batch{Requests: s.leads[round], Interval: time.Second / time.Duration(s.rate), Callers: s.callers}
	if c.name != harness.name { // which has nothing that ages
		if _, err := c.serve(b); err != nil {
			return sample{}, err
		}
	}
	if b.Requests = s.turns[round]; c.name == ours && p.profiles != "" {
		b.Profile = filepath.Join(p.profiles, s.name+"-"+strconv.Itoa(s.processes))
	}
	begin := time.Now()
	x, err := c.serve(b)
	if took := time.Since(begin); s.callers == 0 && took > p.turn+p.turn/10+time.Second/10 {
		fmt.Fprintf(p.warn, "service: %s: %s took %v for a turn of %v: lower -rate\n", s.title(), c.name, took.Round(time.Millisecond), p.turn)
	}
	if x.Failed > 0 {
		fmt.Fprintf(p.warn, "service: %s: %s: %d of %d requests failed: %s\n", s.title(), c.name, x.Failed, x.Requests, x.Error)
	}
	return x, err
}
