package blob

import (
	"context"
	"time"

	"github.com/peercache/peercache/lru"
)

const (
	// maxLookups bounds the chunks that a request fetches from peers before its status, and holds in memory.
	maxLookups = 8

	// statPatience is how long a request waits for the source to confirm a version. If the source is down, the cluster
	// may still have all chunks (arbitrary).
	statPatience = 2 * time.Second

	// After a file was sent whole, the checker assumes for wholeFor that the cluster has all its chunks, if the file is
	// small enough to fit. The list of these files takes wholeBytes: room for some 1,000 (both arbitrary).
	wholeFor   = time.Minute
	wholeBytes = 256 << 10
)

// A checker finds out, before a response begins, whether its range can be read. That is so if all its chunks are in
// memory, or if the source still has the version. Reading the first chunk is not enough: memory may have the start of a
// file that has since been replaced.
//
// It looks for the chunks in the cluster, and reads the first missing chunk from the source. If more than maxLookups of them are
// in other processes, or the request has several ranges, it may ask the source for the version instead. Without an answer in
// statPatience, the download begins anyway.
type checker struct {
	cache *Cache

	// whole has the files that were recently sent whole. The checker skips them, which spares the source a Stat for
	// each long download. It also lets a popular file have local copies of its chunks: Get stores them, Lookup does not.
	whole    *lru.Cache[struct{}]
	maxWhole int64 // the largest such file
	began    time.Time
}

func newChecker(c *Cache) *checker {
	k := &checker{cache: c, whole: lru.New(lru.Options[struct{}]{MaxBytes: wholeBytes}), began: time.Now()}
	if c.opts.Node != nil { // otherwise a look at this process's memory is as cheap, and exact
		k.maxWhole = c.entries.Stats().MaxBytes / 2
	}
	return k
}

// checkRange returns the error that a read of a range would end with, as far as that can be known. It fetches the first
// chunk that no memory has. The file keeps the chunks that are fetched, as far as there is room for reading ahead.
func (c *checker) checkRange(f *File, offset, length int64) error {
	first, last := offset/f.chunkSize, (offset+length-1)/f.chunkSize
	if length == 0 || first == last || c.isWhole(f) { // the status waits for the first chunk anyway
		return nil
	}
	lookups := 0
	for index := first; index <= last; index++ {
		k := f.key(index)
		if c.cache.isHere(k) {
			continue
		}
		if lookups++; lookups > maxLookups {
			return c.checkVersion(f)
		}
		if e, ok, _ := c.cache.entries.Lookup(f.ctx, k.String()); ok && int64(len(e.Value.Data)) == k.length() { // an error is a miss
			f.window.keep(f, index, e.Value.Data)
			continue
		}
		if index == first { // the status waits for this chunk anyway
			return nil
		}
		data, err := new(window).chunk(f, index, index)
		if err != nil {
			return f.failed(err)
		}
		f.window.keep(f, index, data)
		return nil
	}
	return nil
}

// checkAnyRange is checkRange for a request with several ranges, which ServeContent does not tell. It asks the source
// unless this process has the whole file. It changes nothing in f, which another goroutine reads meanwhile.
func (c *checker) checkAnyRange(f *File) error {
	if f.size <= f.chunkSize || c.isWhole(f) {
		return nil
	}
	for index := range (f.size-1)/f.chunkSize + 1 {
		if !c.cache.isHere(f.key(index)) {
			return c.checkVersion(f)
		}
	}
	return nil
}

// checkVersion returns an error if the source says that it no longer has the version.
func (c *checker) checkVersion(f *File) error {
	ctx, cancel := context.WithTimeout(f.ctx, statPatience)
	defer cancel()
	if isCurrent, err := c.cache.isCurrent(ctx, f.name, f.version); err == nil && !isCurrent {
		return f.failed(ErrChanged)
	}
	return nil
}

// noteWhole notes that all chunks of a file have just been read.
func (c *checker) noteWhole(f *File) {
	if f.chunkSize < f.size && f.size <= c.maxWhole {
		now := time.Since(c.began)
		c.whole.Set(f.key(0).String(), int64(now), struct{}{}, lru.Terms{Expires: int64(now + wholeFor)})
	}
}

func (c *checker) isWhole(f *File) bool {
	_, ok := c.whole.Get(f.key(0).String(), int64(time.Since(c.began)))
	return ok
}
