package lru_test

import (
	"maps"
	"math"
	"strings"
	"testing"

	"github.com/peercache/peercache/lru"
)

func TestHotFuncYieldsWhatHotYieldsForMatchingKeys(t *testing.T) {
	c := lru.New(lru.Options[int]{MaxBytes: 1 << 20, Shards: 4})
	for n := range 200 {
		for _, key := range []string{strings.Repeat("k", n) + "+", strings.Repeat("k", n) + "-"} {
			c.Set(key, 0, n, lru.Terms{Expires: math.MaxInt64, Minor: n%5 == 0})
			for range n % 3 {
				c.Get(key, 0)
			}
		}
	}
	for minHeat := range 3 {
		want := heats(c, minHeat)
		maps.DeleteFunc(want, func(key string, _ int) bool { return !strings.HasSuffix(key, "+") })
		got := make(map[string]int)
		for e, heat := range c.HotFunc(minHeat, 1, func(key []byte) bool { return key[len(key)-1] == '+' }) {
			got[e.Key] = heat
			c.Peek(e.Key, 1) // no lock is held
		}
		if !maps.Equal(got, want) || len(want) == 0 {
			t.Errorf("HotFunc(%d) yields %v, want %v", minHeat, got, want)
		}
	}
}
