package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/bench/internal/latency"
)

// A burst makes a client run for a time.
type burst struct {
	Time time.Duration
}

// A sample holds the measurements of a burst.
type sample struct {
	Gets    int64   // successful Gets; a GetMany counts once for each key
	Seconds float64 // duration of the burst
	Latency latency.Histogram
	Failed  int64
	Error   string  // of one failed Get
	CPU     float64 // seconds of all processes, measured by the parent; 0 if the system does not provide them
}

func (s sample) rate() float64 { return float64(s.Gets) / s.Seconds }

// keySize is the length of all keys, in bytes.
const keySize = 20

func newKey(i int) string { return fmt.Sprintf("user:%0*d", keySize-len("user:"), i) }

// nextKey returns a key that a server owns, and that it has not returned before.
func (c *client) nextKey() (string, error) {
	// A client owns half of the keys at most. After so many keys without
	// success, no server is in the ring.
	for range 100 {
		if key := newKey(int(c.usedKeys.Add(1)) - 1); c.owns == nil || c.owns(key) {
			return key, nil
		}
	}
	return "", errors.New("the server owns no keys")
}

// fill stores values and reads them once. It returns keys that the server owns.
func (j job) fill(ctx context.Context, c *client) ([]string, error) {
	keys := make([]string, 0, j.Keys)
	value := j.newValue()
	for range j.Keys {
		key, err := c.nextKey()
		if err != nil {
			return nil, err
		}
		if c.put != nil {
			if err := c.put(ctx, key, value); err != nil {
				return nil, err
			}
		}
		if err := j.first(ctx, c, key); err != nil {
			return nil, err
		}
		keys = append(keys, key)
	}
	return keys, nil
}

// first gets a key for the first time. It tries up to three times: on a busy
// machine, newly started processes are sometimes late, and some alternatives
// have short timeouts.
func (j job) first(ctx context.Context, c *client, key string) (err error) {
	for range 3 {
		if err = j.check(c.get(ctx, key)); err == nil {
			break
		}
	}
	return err
}

// check checks the result of a Get.
func (j job) check(size int, err error) error {
	if err == nil && size != j.Size {
		return fmt.Errorf("value has %d bytes, want %d", size, j.Size)
	}
	return err
}

// request makes one call of the job's task, such as a Get, or in a row of batches a GetMany.
func (j job) request(ctx context.Context, from *client, keys []string) error {
	switch {
	case j.Task == set:
		return from.set(ctx, keys[0])
	case j.Task == miss:
		key, err := from.nextKey()
		if err != nil {
			return err
		}
		return j.check(from.get(ctx, key))
	case j.Batch == 0:
		return j.check(from.get(ctx, keys[0]))
	}
	size, err := from.getMany(ctx, keys)
	if want := len(keys) * j.Size; err == nil && size != want {
		return fmt.Errorf("values have %d bytes, want %d", size, want)
	}
	return err
}

// A caller holds the measurements of one calling goroutine.
type caller struct {
	gets, failed int64
	err          error // of the last failed Get
	latency      latency.Histogram
}

// run makes all callers request keys until the time is over.
func (b burst) run(ctx context.Context, j job, c *client, keys []string) sample {
	var over atomic.Bool
	defer time.AfterFunc(b.Time, func() { over.Store(true) }).Stop()

	begin := time.Now()
	callers := make([]caller, j.Callers)
	var wg sync.WaitGroup
	for i := range callers {
		wg.Go(func() { callers[i].run(ctx, j, c, keys, i, &over) })
	}
	wg.Wait()

	s := sample{Seconds: time.Since(begin).Seconds()}
	for i := range callers {
		s.Gets += callers[i].gets
		s.Failed += callers[i].failed
		s.Latency.Merge(callers[i].latency)
		if err := callers[i].err; err != nil {
			s.Error = err.Error()
		}
	}
	return s
}

// run divides the keys into requests, and repeats those whose index modulo the
// number of callers is i.
func (c *caller) run(ctx context.Context, j job, from *client, keys []string, i int, over *atomic.Bool) {
	// In a service, each request has a context of its own that can end. Watching it
	// has a cost in all libraries.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// Reading the clock takes up to 70 ns, a tenth of the fastest Get. With
	// many callers, timing one Get in eight is enough.
	timed := int64(min(j.Callers, 8))
	n := max(j.Batch, 1) // keys in a request
	// A busy machine may start this caller late. It still makes one request.
	for at, calls := i, int64(0); !over.Load() || calls == 0; at, calls = at+j.Callers, calls+1 {
		if (at+1)*n > len(keys) {
			at = i
		}
		var err error
		if calls%timed == 0 {
			begin := time.Now()
			err = j.request(ctx, from, keys[at*n:][:n])
			c.latency.Add(time.Since(begin))
		} else {
			err = j.request(ctx, from, keys[at*n:][:n])
		}
		if err != nil {
			c.failed += int64(n)
			c.err = err
			continue
		}
		c.gets += int64(n)
	}
}
