package main

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sort"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// This file makes the Gets, the Removes and the loads of a process.

const (
	// getTimeout is the time after which a Get counts as failed.
	getTimeout = 2 * time.Second

	// loadTime is the duration of a database query that finds its row by an
	// index and waits for a disk.
	loadTime = 5 * time.Millisecond

	// lifetime is the TTL of entries, longer than any run.
	lifetime = time.Hour

	// exponent is that of the Zipf distribution.
	exponent = 0.99
)

// newKey returns the key of a rank. All keys have the same length, and their
// hashes do not depend on their popularity.
func newKey(rank uint32) string { return fmt.Sprintf("user:%010d", rank) }

// rankOf returns the rank of a key.
func rankOf(key string) (uint32, error) {
	n, err := strconv.ParseUint(strings.TrimPrefix(key, "user:"), 10, 32)
	return uint32(n), err
}

// value returns the value of a key. Every key has a different one.
func (j job) value(key string) string {
	return (key + strings.Repeat("v", j.Size))[:j.Size]
}

// A sheet holds the measurements of a process until its next report. It is safe
// for concurrent use.
type sheet struct {
	start time.Time
	since time.Duration // from the epoch to start
	width time.Duration

	mu    sync.Mutex // guards the fields below
	ticks map[int]*tick
	err   string
	left  time.Duration
}

// newSheet returns an empty sheet. The epoch is in nanoseconds of the wall
// clock, which the processes of a machine share. From then on, the sheet uses
// the monotonic clock.
func newSheet(epoch int64, width time.Duration) *sheet {
	start := time.Now()
	return &sheet{start: start, since: time.Duration(start.UnixNano() - epoch), width: width, ticks: make(map[int]*tick)}
}

// atLocked returns the tick of a time.
func (s *sheet) atLocked(t time.Time) *tick {
	i := max(int((s.since+t.Sub(s.start))/s.width), 0)
	if s.ticks[i] == nil {
		s.ticks[i] = &tick{Tick: i}
	}
	return s.ticks[i]
}

// got records a finished Get. meant is the time at which it was due.
func (s *sheet) got(rank uint32, meant time.Time, err error) {
	took := time.Since(meant)
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.atLocked(meant)
	t.Micros = append(t.Micros, uint32(took.Microseconds()))
	t.Keys = append(t.Keys, rank)
	if err != nil {
		t.Failed++
		s.err = err.Error()
	}
}

// removed records a finished Remove. meant is the time at which it was due.
func (s *sheet) removed(meant time.Time, err error) {
	took := time.Since(meant)
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.atLocked(meant)
	t.RemoveMicros = append(t.RemoveMicros, uint32(took.Microseconds()))
	if err != nil {
		t.FailedRemoves++
		s.err = err.Error()
	}
}

// leaves records how long the node took to leave.
func (s *sheet) leaves(took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.left = took
}

// loads records the start of a load.
func (s *sheet) loads(rank uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.atLocked(time.Now())
	t.Loads = append(t.Loads, rank)
}

// take returns the measurements since the last call.
func (s *sheet) take() report {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := report{Error: s.err, Left: s.left}
	for _, t := range s.ticks {
		r.Ticks = append(r.Ticks, *t)
	}
	clear(s.ticks)
	s.err = ""
	return r
}

// An origin is the source of the values.
type origin struct {
	job   job
	sheet *sheet
	calls atomic.Int64
}

// load returns the value of a key after loadTime, or at once for a large deploy. The large values of the table of
// memory have their own size and time.
func (o *origin) load(ctx context.Context, key string) (string, error) {
	o.calls.Add(1)
	if strings.HasPrefix(key, largePrefix) {
		return o.job.Sizing.loadLarge(ctx)
	}
	if o.job.Large {
		return o.job.value(key), nil
	}
	n, err := rankOf(key)
	if err != nil {
		return "", err
	}
	o.sheet.loads(n)
	query := time.NewTimer(loadTime)
	defer query.Stop()
	select {
	case <-query.C:
		return o.job.value(key), nil
	case <-ctx.Done():
		return "", ctx.Err()
	}
}

// get requests a key and checks its value.
func (j job) get(ctx context.Context, m *member, rank uint32) error {
	k := newKey(rank)
	v, err := m.get(ctx, k)
	if err == nil && v != j.value(k) {
		err = fmt.Errorf("%s has the value of %.15q, of %d bytes", k, v, len(v))
	}
	return err
}

// fillers is the number of keys that a process requests at the same time to
// fill the cache. Each of five processes then loads about that many at the same
// time.
const fillers = 32

// fill requests the keys of f. It tries each up to three times, because newly
// started processes are sometimes late on a busy machine.
func (j job) fill(ctx context.Context, m *member, f fill) error {
	var wg sync.WaitGroup
	errs := make([]error, fillers)
	for i := range fillers {
		wg.Go(func() {
			for n := f.First + i*f.Step; n < j.Keys && errs[i] == nil; n += fillers * f.Step {
				for range 3 {
					if errs[i] = j.get(ctx, m, uint32(n)); errs[i] == nil {
						break
					}
				}
			}
		})
	}
	wg.Wait()
	if i := slices.IndexFunc(errs, func(err error) bool { return err != nil }); i >= 0 {
		return errs[i]
	}
	return nil
}

// A generator makes Gets or Removes at a constant rate, each when it is due.
type generator struct {
	ask   func(rank uint32, meant time.Time)
	ranks func() uint32

	mu      sync.Mutex // guards the fields below
	stop    func()     // stops the current run and waits for its end; nil without a run
	stopped bool       // permanently
	asking  sync.WaitGroup
}

// setRate changes the number of Gets per second. It returns when the Gets of
// the old rate have been started, and with rate 0 when they have returned.
func (g *generator) setRate(rate float64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.endLocked()
	if rate <= 0 {
		g.asking.Wait()
		return
	}
	if g.stopped {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	over := make(chan struct{})
	go func() {
		g.run(ctx, rate)
		close(over)
	}()
	g.stop = func() {
		cancel()
		<-over
	}
}

func (g *generator) endLocked() {
	if g.stop != nil {
		g.stop()
		g.stop = nil
	}
}

// end is setRate(0) for good: later rates are ignored, because the process is
// about to exit.
func (g *generator) end() {
	g.mu.Lock()
	g.stopped = true
	g.mu.Unlock()
	g.setRate(0)
}

// run requests one key after the other until ctx ends. If it is late because
// the process was not running, it makes the due Gets at once.
func (g *generator) run(ctx context.Context, rate float64) {
	begin := time.Now()
	pause := time.NewTimer(0)
	defer pause.Stop()
	for i := 1; ; i++ {
		due := begin.Add(time.Duration(float64(i) / rate * float64(time.Second)))
		if wait := time.Until(due); wait > 0 {
			pause.Reset(wait)
			select {
			case <-pause.C:
			case <-ctx.Done():
				return
			}
		} else if ctx.Err() != nil {
			return
		}
		n := g.ranks()
		g.asking.Go(func() { g.ask(n, due) })
	}
}

// zipf returns a function that draws 0 to n-1, with a probability of k that is
// proportional to (k+1)^-s. math/rand.Zipf requires s > 1.
func zipf(random *rand.Rand, n int, s float64) func() uint32 {
	sums := make([]float64, n)
	sum := 0.0
	for k := range sums {
		sum += math.Pow(float64(k+1), -s)
		sums[k] = sum
	}
	return func() uint32 {
		return uint32(min(sort.SearchFloat64s(sums, random.Float64()*sum), n-1))
	}
}
