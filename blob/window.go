package blob

import (
	"errors"
	"math"
	"sync"
	"time"

	"github.com/peercache/peercache"
)

const (
	// untilContextEnds is how long a read waits for a permit of MaxLoads. Its caller may already have sent a part of the
	// file, so an error would cut a download.
	untilContextEnds = math.MaxInt64

	// A reader has paused if it stays at one chunk for minPause (arbitrary), and for pauseFactor times as long as that
	// chunk took to fetch. Reading ahead would then save it a tenth of its time at most, so it gets no memory for that
	// (TestReadingAheadSuitsAnyPaceOfClientAndOrigin).
	minPause    = time.Second
	pauseFactor = 10
)

// A window has the chunk that a reader is at, and later chunks that are fetched in advance. Each of the later ones takes a
// share of Cache.aheadRoom, until the reader gets to it or pauses. The zero value is empty. A window has one reader at
// a time.
//
// Nothing stops the goroutine of a fetch, because a File has no Close. It ends with its Get: after the
// file's context or the load at the latest.
type window struct {
	index    int64
	data     string    // of the chunk at index; empty if the window does not have it
	pausesAt time.Time // when the reader counts as paused; zero if nothing is known of its pace

	timer *time.Timer // fires at pausesAt if there are chunks ahead

	mu      sync.Mutex       // guards the fields below, which the timer resets
	ahead   map[int64]*fetch // by index
	covered int64            // the chunks after index and up to this one are in ahead, or were in the memory of this process
}

// A fetch is the result of asking the cluster for a chunk.
type fetch struct {
	done chan struct{} // closed when the fields below are set; nil if they were set from the start
	data string
	err  error
	took time.Duration
}

// run fetches a chunk. It waits up to patience for a permit of MaxLoads.
func (x *fetch) run(f *File, index int64, patience time.Duration) {
	began := time.Now()
	x.data, x.err = f.cache.chunk(f.ctx, f.key(index), patience)
	x.took = time.Since(began)
}

// hasFailed does not wait for the fetch.
func (x *fetch) hasFailed() bool {
	select {
	case <-x.done:
		return x.err != nil
	default:
		return false
	}
}

// chunk returns the chunk with an index. It begins to fetch those after it, up to last, while there are free permits and
// room, unless this process has them.
func (w *window) chunk(f *File, index, last int64) (string, error) {
	if f.content != "" {
		return f.content, nil
	}
	if w.data != "" && w.index == index {
		return w.data, nil
	}
	if !w.pausesAt.IsZero() && !time.Now().Before(w.pausesAt) {
		last = index // it would probably pause again, and so fetch each chunk several times
	}
	current := w.moveTo(f, index)
	if current != nil && current.hasFailed() { // the origin may have recovered since
		current = nil
	}
	if current == nil {
		f.cache.fetching.Add(1) // now, so that reading ahead leaves it a permit
		defer f.cache.fetching.Add(-1)
	}
	w.readAhead(f, last)
	if current != nil && current.done != nil {
		<-current.done
	}
	if current == nil || errors.Is(current.err, peercache.ErrOverloaded) { // only the chunk that is needed waits for its turn
		current = new(fetch)
		current.run(f, index, untilContextEnds)
	}
	if current.err != nil {
		w.dropAhead(f) // so that the next read tries again
		return "", current.err
	}
	w.data = current.data
	w.dropAheadAfter(f, max(minPause, pauseFactor*current.took))
	return w.data, nil
}

// moveTo drops the chunks before an index, or all if the reader has gone back. It returns the fetch of that index, or nil.
func (w *window) moveTo(f *File, index int64) *fetch {
	if w.timer != nil {
		w.timer.Stop() // a reader that waits for its chunk has not paused
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	current := w.ahead[index]
	for i := range w.ahead {
		if i <= index || index < w.index {
			delete(w.ahead, i)
			f.cache.aheadRoom.Release(1)
		}
	}
	if index < w.index {
		w.covered = 0
	}
	w.index, w.data = index, ""
	return current
}

func (w *window) readAhead(f *File, last int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for w.covered = max(w.covered, w.index); w.covered < last; w.covered++ {
		i := w.covered + 1
		if w.ahead[i] != nil || f.cache.isHere(f.key(i)) {
			continue
		}
		next := &fetch{done: make(chan struct{})}
		if !f.cache.hasFreePermit() || !w.addLocked(f, i, next) {
			return
		}
		f.cache.fetching.Add(1)
		go func() {
			defer close(next.done)
			defer f.cache.fetching.Add(-1)
			next.run(f, i, 0)
		}()
	}
}

// keep gives the window a chunk that the reader will need, if there is room. The caller goes on with chunk or dropAhead.
func (w *window) keep(f *File, index int64, data string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.addLocked(f, index, &fetch{data: data})
}

// addLocked reports whether there is room for a chunk that the window does not have yet, and adds it if so.
func (w *window) addLocked(f *File, index int64, x *fetch) bool {
	if !f.cache.aheadRoom.TryAcquire(1) {
		return false
	}
	if w.ahead == nil {
		w.ahead = make(map[int64]*fetch)
	}
	w.ahead[index] = x
	return true
}

// dropAheadAfter has the chunks ahead dropped unless the reader moves on in time.
func (w *window) dropAheadAfter(f *File, pause time.Duration) {
	w.pausesAt = time.Now().Add(pause)
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case len(w.ahead) == 0:
	case w.timer == nil:
		w.timer = time.AfterFunc(pause, func() { w.dropAhead(f) })
	default:
		w.timer.Reset(pause)
	}
}

// dropAhead drops all chunks but the one that the reader is at. The cluster may still have them when the reader goes on.
func (w *window) dropAhead(f *File) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.ahead) > 0 {
		f.cache.aheadRoom.Release(int64(len(w.ahead)))
	}
	w.ahead, w.covered = nil, 0
}
