package lru_test

import (
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/peercache/peercache/lru"
)

func TestKeysFuncSelectsKeysOfAnyLength(t *testing.T) {
	c := lru.New(lru.Options[int]{MaxBytes: 1 << 20, Shards: 4})
	var want []string
	for n := range 200 {
		want = append(want, strings.Repeat("k", n)+"+")
		c.Set(want[n], 0, n, lru.Terms{Expires: math.MaxInt64})
		c.Set(strings.Repeat("k", n)+"-", 0, n, lru.Terms{Expires: math.MaxInt64})
	}
	var got []string
	for key := range c.KeysFunc(func(key []byte) bool { return key[len(key)-1] == '+' }) {
		got = append(got, key)
		c.Remove(key) // no lock is held
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("KeysFunc = %q, want %q", got, want)
	}
	for range c.KeysFunc(func([]byte) bool { return true }) {
		break
	}
}
