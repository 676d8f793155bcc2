package lru_test

import (
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"

	"github.com/peercache/peercache/lru"
)

func TestPrefetchChangesNothing(t *testing.T) {
	c := lru.New[int](lru.Options[int]{MaxBytes: 1 << 20, Shards: 4})
	keys := make([]string, 0, 300)
	for n := range cap(keys) { // all classes of keys
		keys = append(keys, strings.Repeat("k", n))
	}
	c.Prefetch(nil)
	c.Prefetch(keys) // the shards have no tables yet
	for _, key := range keys[:200] {
		c.Set(key, 0, 1, major(8, never))
	}
	if n := testing.AllocsPerRun(100, func() { c.Prefetch(keys) }); n != 0 {
		t.Errorf("Prefetch allocates %v times, want 0", n)
	}
	if st, hot := c.Stats(), c.HotKeys(1); st != (lru.Stats{}) || len(hot) != 0 || c.Len() != 200 {
		t.Errorf("%+v, hot keys %v and %d entries, want no counts, no hot key and 200", st, hot, c.Len())
	}
}

// BenchmarkPrefetch gets 32 keys of a million in each operation.
func BenchmarkPrefetch(b *testing.B) {
	c := lru.New[int](lru.Options[int]{MaxBytes: 1 << 30})
	keys := make([]string, 1<<20)
	fill(b, c, len(keys))
	for i, n := range rand.Perm(len(keys)) {
		keys[i] = strconv.Itoa(n)
	}
	for _, name := range []string{"with", "without"} {
		b.Run(name, func(b *testing.B) {
			for at := 0; b.Loop(); at = (at + 32) % len(keys) {
				group := keys[at : at+32]
				if name == "with" {
					c.Prefetch(group)
				}
				for _, key := range group {
					c.Get(key, 0)
				}
			}
		})
	}
}
