package blob

import (
	"errors"
	"math"

	"github.com/peercache/peercache"
)

// untilContextEnds is how long a read waits for a permit of MaxLoads. Its caller may already have sent a part of the
// file, so an error would cut a download.
const untilContextEnds = math.MaxInt64

// A window has the chunk that a reader is at, and the fetches of the next ones. The zero value is empty. A
// window is not safe for concurrent use.
//
// Nothing stops the goroutine of a fetch, because a File has no Close. It ends with its Get: after the
// file's context or the load at the latest.
type window struct {
	first   int64 // the index of fetches[0]
	fetches []*fetch
	kept    map[int64]string // chunks that were fetched before their turn, by index
}

type fetch struct {
	done chan struct{} // closed when the fields below are set; nil if they were set from the start
	data string
	err  error
}

// hasFailed does not wait for the fetch.
func (f *fetch) hasFailed() bool {
	select {
	case <-f.done:
		return f.err != nil
	default:
		return false
	}
}

// keep gives the window a chunk that the reader will need.
func (w *window) keep(index int64, data string) {
	if w.kept == nil {
		w.kept = make(map[int64]string)
	}
	w.kept[index] = data
}

// chunk returns the chunk with an index. It begins to fetch those after it, up to last, while there are free permits.
func (w *window) chunk(f *File, index, last int64) (string, error) {
	if f.content != "" {
		return f.content, nil
	}
	w.moveTo(index)
	if len(w.fetches) == 0 {
		w.fetches = append(w.fetches, w.takeKept(index))
	}
	current := w.fetches[0]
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
		current.data, current.err = f.cache.chunk(f.ctx, f.key(index), untilContextEnds)
		w.fetches[0] = current
	}
	if current.err != nil {
		w.fetches = nil // so that the next read tries again
	}
	return current.data, current.err
}

// moveTo drops the fetches before an index, or all if the reader has jumped.
func (w *window) moveTo(index int64) {
	if n := index - w.first; 0 <= n && n < int64(len(w.fetches)) {
		clear(w.fetches[:n])
		w.fetches = w.fetches[n:]
	} else {
		w.fetches = nil
	}
	w.first = index
}

func (w *window) readAhead(f *File, last int64) {
	for i := w.first + int64(len(w.fetches)); i <= last; i++ {
		next := w.takeKept(i)
		if next == nil {
			if !f.cache.hasFreePermit() {
				return
			}
			next = &fetch{done: make(chan struct{})}
			f.cache.fetching.Add(1)
			go func() {
				defer close(next.done)
				defer f.cache.fetching.Add(-1)
				next.data, next.err = f.cache.chunk(f.ctx, f.key(i), 0)
			}()
		}
		w.fetches = append(w.fetches, next)
	}
}

// takeKept returns nil unless the window keeps the chunk.
func (w *window) takeKept(index int64) *fetch {
	data, ok := w.kept[index]
	if !ok {
		return nil
	}
	delete(w.kept, index)
	return &fetch{data: data}
}
