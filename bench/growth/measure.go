package main

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/bench/internal/program"
)

// This file measures one cell.

// A pace says how a cell makes its calls.
type pace int

const (
	repeated   pace = iota // one call after the other
	once                   // a single call, because it is slow or empties the cache
	concurrent             // eight callers, each with one call after the other
	steady                 // 100 calls a second, even if earlier calls have not returned, beside as many Gets of cached keys
)

// A sample is the result of a cell in one round, or the medians of several rounds.
type sample struct {
	CPU, Bytes    float64 // nanoseconds and allocated bytes of one call
	Calls, Failed float64
	Longest       float64 // the wall time of the slowest call in nanoseconds, if the method is timed
	Lost          float64 // Gets of cached keys that failed or reached the origin, if the pace is steady
	Error         string  // of the first call that failed
}

// prepare ends what the previous cell has left, and caches the keys for hits.
func (t *trial[V]) prepare(m method[V]) error {
	if t.Dimension != byEntries {
		if err := errors.Join(t.clear(), t.loaderless[0].Clear(t.ctx)); err != nil {
			return err
		}
	}
	for _, c := range t.caches {
		c.Stats() // waits for the scan for removed prefixes
	}
	if m.before != nil {
		m.before(t)
	}
	if m.pace == repeated {
		t.cached = t.newKeys(good)
		for range 3 { // a value is loaded, copied and decoded before its hits are cheap
			if err := errors.Join(t.hitMany(), t.getOrLoad(t.cached[0])); err != nil {
				return err
			}
		}
	}
	// A collection lets the cell reuse memory, which saves page faults. But it takes seconds for a large heap.
	if t.Dimension != byEntries || memStats().HeapAlloc > t.liveBytes+t.liveBytes/4 {
		runtime.GC()
		t.liveBytes = memStats().HeapAlloc
	}
	t.awaitIdle()
	return nil
}

func (t *trial[V]) measure(m method[V]) sample {
	var r recorder
	call := func() error { return m.call(t) }
	bytes, cpu := memStats().TotalAlloc, cpuTime()
	switch m.pace {
	case repeated:
		t.repeat(&r, call)
	case once:
		r.run(1, call)
	case concurrent:
		t.repeatConcurrently(&r, call)
	case steady:
		t.repeatSteadily(&r, call)
	}
	t.awaitIdle()
	r.CPU = float64(cpuTime()-cpu) / r.Calls
	r.Bytes = float64(memStats().TotalAlloc-bytes) / r.Calls
	return r.sample
}

// repeat makes its calls in growing batches, because reading the clock costs as much as a hit.
func (t *trial[V]) repeat(r *recorder, call func() error) {
	first := t.serial.Load()
	for begin := time.Now(); r.Calls == 0 || time.Since(begin) < t.cellTime(); {
		r.run(1+int(r.Calls)/4, call)
		if t.Dimension == byEntries && t.serial.Load()-first > int64(t.Size/10) {
			return // more new keys would change the size that is measured
		}
	}
}

func (t *trial[V]) repeatConcurrently(r *recorder, call func() error) {
	var wg sync.WaitGroup
	begin := time.Now()
	for range 8 {
		wg.Go(func() {
			for more := true; more; more = time.Since(begin) < t.cellTime() {
				r.run(1, call)
			}
		})
	}
	wg.Wait()
}

// repeatSteadily runs for longer in a larger cache, to cover two of the pauses between scans for removed prefixes. With
// 5,000,000 entries that is 21 seconds, and twice the 1,024 prefixes that may wait for a scan.
func (t *trial[V]) repeatSteadily(r *recorder, call func() error) {
	const interval = 10 * time.Millisecond
	length := 10*t.cellTime() + time.Duration(t.Size)*4*time.Microsecond
	var wg sync.WaitGroup
	var gets recorder
	var serial atomic.Int64
	loads, begin := t.loads.Load(), time.Now()
	for i := range length / interval {
		time.Sleep(time.Until(begin.Add(i * interval)))
		wg.Go(func() { r.run(1, call) })
		wg.Go(func() {
			gets.run(1, func() error { return errorOf(t.caches[0].Get(t.ctx, t.nextOfLastNode(filled, &serial))) })
		})
	}
	wg.Wait()
	r.Lost = gets.Failed + float64(t.loads.Load()-loads)
}

func (j job) cellTime() time.Duration {
	if j.Short {
		return 5 * time.Millisecond
	}
	return 100 * time.Millisecond
}

// awaitIdle waits until the process is idle, but for two seconds at most.
func (j job) awaitIdle() { becomesIdle(j.cellTime()/5, 20*j.cellTime()) }

// becomesIdle waits until the process uses less than a tenth of a core during a pause. It returns false after the timeout.
func becomesIdle(pause, timeout time.Duration) bool {
	for range timeout / pause {
		before := cpuTime()
		time.Sleep(pause)
		if cpuTime()-before < pause/10 {
			return true
		}
	}
	return false
}

// A recorder counts calls.
type recorder struct {
	mu sync.Mutex // guards sample while calls run concurrently
	sample
}

// run makes n calls, and times them together.
func (r *recorder) run(n int, call func() error) {
	begin := time.Now()
	for range n {
		if err := call(); err != nil {
			r.fail(err)
		}
	}
	took := time.Since(begin)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.Calls += float64(n)
	r.Longest = max(r.Longest, float64(took))
}

func (r *recorder) fail(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.Failed == 0 {
		r.Error = fmt.Sprintf("%.200q", err)
	}
	r.Failed++
}

func cpuTime() time.Duration {
	return time.Duration(program.CPUSeconds(os.Getpid()) * float64(time.Second))
}

func memStats() (stats runtime.MemStats) {
	runtime.ReadMemStats(&stats)
	return stats
}
