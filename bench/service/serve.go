package main

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/peercache/peercache/bench/internal/latency"
)

// A batch is a list of requests, and says when they arrive.
type batch struct {
	Requests []request

	// A request arrives at each Interval, whether the earlier ones are answered or not. If Callers is not 0, so many
	// goroutines in each process make the requests at full speed instead.
	Interval time.Duration
	Callers  int

	OnSocket int // in place of Requests, a process is told how many arrive on its socket

	// If Age is not 0, the process first ages its heap, to this part of the way to a garbage collection.
	Age float64

	Profile string // the beginning of the path of a CPU profile; "" for none
}

// counts are the measurements of requests. Those of Gets and of removals count only successful ones.
type counts struct {
	Requests, Failed int64
	Changes          int64  // of the requests
	Error            string // of one failed request

	Gets, Local int64
	Old         int64 // the value was older than a change that had returned before the Get began
	Hot, HotFar int64 // Gets of the hottest rows, and those of them that went to another process
	Time        time.Duration
	Latency     latency.Histogram

	Removals    latency.Histogram
	Collections int64 // of garbage
}

func (c *counts) add(more counts) {
	c.Requests += more.Requests
	c.Changes += more.Changes
	c.Failed += more.Failed
	c.Error = cmp.Or(c.Error, more.Error)
	c.Gets += more.Gets
	c.Local += more.Local
	c.Old += more.Old
	c.Hot += more.Hot
	c.HotFar += more.HotFar
	c.Time += more.Time
	c.Latency.Merge(more.Latency)
	c.Removals.Merge(more.Removals)
	c.Collections += more.Collections
}

// A server answers the requests of one process, one batch at a time.
type server struct {
	cache  *cache
	origin *origin
	heap   serviceHeap
	socket socket

	mu     sync.Mutex // guards the field below
	counts counts
}

// serve answers the requests of a batch, and returns their counts.
func (s *server) serve(ctx context.Context, b batch) counts {
	if b.Age > 0 {
		s.heap.age(b.Age)
	}
	before := collections()
	s.serveSocket(ctx, b.OnSocket)
	var wg sync.WaitGroup
	for first := range b.Callers {
		wg.Go(func() {
			for i := first; i < len(b.Requests); i += b.Callers {
				s.handle(ctx, b.Requests[i])
			}
		})
	}
	wg.Wait()
	s.mu.Lock()
	defer s.mu.Unlock()
	served := s.counts
	s.counts = counts{}
	served.Collections = collections() - before
	return served
}

// handle answers one request. As in an HTTP server, the request has a context of its own that can end.
func (s *server) handle(ctx context.Context, r request) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s.heap.allocate()
	var err error
	if r&isChange != 0 {
		err = s.change(ctx, r.row())
	} else {
		err = s.read(ctx, r)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.counts.Requests++
	if r&isChange != 0 {
		s.counts.Changes++
	}
	if err != nil {
		s.counts.Failed++
		s.counts.Error = err.Error()
	}
}

// change changes a row, and then removes its key.
func (s *server) change(ctx context.Context, row int) error {
	version := s.origin.change(row)
	begin := time.Now()
	if err := s.cache.remove(ctx, keyOf(row)); err != nil {
		return err
	}
	took := time.Since(begin)
	s.origin.confirm(row, version)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.counts.Removals.Add(took)
	return nil
}

// read gets a row, and counts how that went.
func (s *server) read(ctx context.Context, r request) error {
	key, confirmed := keyOf(r.row()), s.origin.confirmed(r.row())
	begin := time.Now()
	u, from, err := s.cache.get(ctx, key)
	took := time.Since(begin)
	if err != nil {
		return err
	}
	row, version := identify(u)
	if row != r.row() {
		return fmt.Errorf("the value of %s is that of row %d", key, row)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	c := &s.counts
	c.Gets++
	c.Time += took
	c.Latency.Add(took)
	if from == fromMemory {
		c.Local++
	}
	if version < confirmed {
		c.Old++
	}
	if r&isHot != 0 {
		c.Hot++
		if from == fromAnotherProcess {
			c.HotFar++
		}
	}
	return nil
}
