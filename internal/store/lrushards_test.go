package store

import (
	"math"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"github.com/peercache/peercache/internal/base/clock"
)

func TestShardsOfLRUFollowTheLimit(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct {
		maxBytes, pool int64
		want           int
	}{
		{maxBytes: 1, want: 1},
		{maxBytes: 3 * mib, want: 2},
		{maxBytes: 4 * mib, want: 4},
		{maxBytes: 64 * mib, want: 4},
		{maxBytes: 255 * mib, want: 4},
		{maxBytes: 256 * mib, want: 8},
		{maxBytes: 1024 * mib, want: 32},
		{maxBytes: math.MaxInt64, want: 1024},

		{maxBytes: 1024 * mib, pool: 8 * mib, want: 1},
		{maxBytes: 1024 * mib, pool: 32 * mib, want: 4},
		{maxBytes: 1024 * mib, pool: 512 * mib, want: 16},
		{maxBytes: 256 * mib, pool: 1024 * mib, want: 8},

		// A cache that is switched off gets the shards of the default limit.
		{maxBytes: -1, want: 4},
		{maxBytes: 0, want: 4},
		{maxBytes: -1, pool: 8 * mib, want: 1},
		{maxBytes: -1, pool: 1024 * mib, want: 4},
	} {
		var pool *Pool
		if c.pool > 0 {
			pool = NewPool(c.pool)
		}
		if got := lruShards(c.maxBytes, pool); got != c.want {
			t.Errorf("a limit of %d bytes in a pool of %d gives %d shards, want %d", c.maxBytes, c.pool, got, c.want)
		}
	}
}

// The hash seed decides which keys share a shard. So the bound is on the sum over many files, and far from both outcomes:
// 800 runs had at most 9 late misses, and the default of package lru has hundreds.
func TestPopularLargeValuesDoNotEvictEachOther(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(16)) // with which the default of package lru has a shard for each value
	const (
		limit                    = 256 << 20
		files, chunks, downloads = 20, 32, 10
	)
	chunk := strings.Repeat("x", 1<<20)
	for name, first := range map[string]Config{
		"from the start":      {MaxBytes: limit},
		"in a pool":           {MaxBytes: limit, Pool: NewPool(limit)},
		"begins switched off": {MaxBytes: -1},
		"begins small":        {MaxBytes: 1 << 20},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStandalone(func(cfg *Config) { cfg.MaxBytes, cfg.Pool = first.MaxBytes, first.Pool })
			defer s.Close()
			s.Resize(limit)
			download := func(file int) (misses int) {
				for i := range downloads * chunks {
					key := strconv.Itoa(file) + "/" + strconv.Itoa(i%chunks)
					if _, _, ok := s.memory.Use(key, clock.Now()); !ok {
						misses++
						setBytes(s, key, chunk)
					}
				}
				return misses
			}
			late := 0
			for file := range files {
				download(file)
				late += download(file)
			}
			if reads := files * chunks * downloads; late > reads/100 {
				t.Errorf("%d of %d reads of popular values were misses, want nearly none", late, reads)
			}
		})
	}
}
