package store

import (
	"slices"
	"strings"
	"testing"
	"time"
)

func TestValueThatCanNeverFitIsReported(t *testing.T) {
	const limit, valueBytes = 1000, 2000
	value := strings.Repeat("x", valueBytes)
	load := func(s *Store) { start(t, s, "k", ownLoad).End(resultOf(s, value, time.Hour)) }
	for name, tt := range map[string]struct {
		maxBytes, poolBytes int64
		store               func(s *Store)
		isReported          bool
	}{
		"load":           {limit, 0, load, true},
		"limit of node":  {1 << 20, limit, load, true},
		"after Resize":   {1 << 20, 0, func(s *Store) { s.Resize(limit); load(s) }, true},
		"it fits":        {1 << 20, 0, load, false},
		"stores nothing": {-1, 0, load, false},
		"Set": {limit, 0, func(s *Store) {
			accept(s, "k", resultOf(s, value, time.Hour), SetProof(versionOf(1, 1)[0], nil, 0))
		}, true},
		"copy": {limit, 0, func(s *Store) {
			accept(s, "k", resultOf(s, value, time.Hour), FetchProof(start(t, s, "k", aFetch)))
		}, false},
	} {
		var got, want []int64
		s, _ := newMember(func(cfg *Config) {
			cfg.MaxBytes = tt.maxBytes
			if tt.poolBytes > 0 {
				cfg.Pool = NewPool(tt.poolBytes)
			}
			cfg.TooLarge = func(size, limit int64) { got = append(got, size, limit) }
		})
		tt.store(s)
		if tt.isReported {
			want = []int64{int64(len("k") + valueBytes + EntryOverhead), limit}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: size and limit are reported as %v, want %v", name, got, want)
		}
	}
}
