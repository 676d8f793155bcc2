package main

import (
	"context"
	"encoding/json"
	"errors"
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
)

func TestBucketsAreNarrowAndAdjacent(t *testing.T) {
	for i := range bucket(1 << 40) {
		if got := bucket(middle(i)); got != i {
			t.Fatalf("the middle %d of bucket %d is in bucket %d", middle(i), i, got)
		}
	}
	for n := uint64(1); n < 1<<40; n += n/100 + 1 {
		if before, at := bucket(n-1), bucket(n); at != before && at != before+1 {
			t.Fatalf("%d is in bucket %d and %d in bucket %d", n-1, before, n, at)
		}
		if off := math.Abs(float64(middle(bucket(n)))-float64(n)) / float64(n); off > 1.0/64 {
			t.Fatalf("%d is counted as %d, off by %.3f", n, middle(bucket(n)), off)
		}
	}
	if i := bucket(math.MaxUint64); i >= 2048 {
		t.Errorf("the last bucket is %d, want less than 2048", i)
	}
}

func TestQuantilesMatchDurations(t *testing.T) {
	var a, b histogram
	for i := range 1000 { // 1 to 1000 µs, in two parts
		h := &a
		if i%3 == 0 {
			h = &b
		}
		h.add(time.Duration(i+1) * time.Microsecond)
	}
	a.merge(b)
	text, err := json.Marshal(a)
	if err != nil {
		t.Fatal(err)
	}
	var h histogram
	if err := json.Unmarshal(text, &h); err != nil {
		t.Fatal(err)
	}
	for part, want := range map[float64]time.Duration{0: time.Microsecond, 0.5: 500 * time.Microsecond, 0.99: 990 * time.Microsecond, 1: time.Millisecond} {
		got := h.quantile(part)
		if off := math.Abs(float64(got-want)) / float64(want); off > 1.0/32 {
			t.Errorf("quantile(%v) = %v, want %v", part, got, want)
		}
	}
	if got := (histogram{}).quantile(0.5); got != 0 {
		t.Errorf("quantile of nothing = %v, want 0", got)
	}
	var backwards histogram
	backwards.add(-time.Second)
	if got := backwards.quantile(0.5); got != 0 {
		t.Errorf("quantile of a negative duration = %v, want 0", got)
	}
}

func TestCallersRequestTheirOwnKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := job{Size: 3, Callers: 2}
		var stray atomic.Int64
		c := &client{get: func(_ context.Context, key string) (int, error) {
			time.Sleep(2 * time.Millisecond)
			switch key {
			case "a", "c": // of the first caller
				return 3, nil
			case "b":
				return 2, nil // cut short
			}
			stray.Add(1)
			return 0, errors.New("unexpected key")
		}}
		s := burst{Time: 5 * time.Millisecond}.run(t.Context(), j, c, []string{"a", "b", "c"})
		if s.Gets != 3 || s.Failed != 3 || stray.Load() > 0 {
			t.Errorf("%d Gets, %d failed, %d for other keys, want 3, 3 and 0", s.Gets, s.Failed, stray.Load())
		}
		if want := "value has 2 bytes, want 3"; s.Error != want {
			t.Errorf("Error = %q, want %q", s.Error, want)
		}
		if s.Seconds != 0.006 || s.Latency.quantile(1) == 0 {
			t.Errorf("the burst took %v s and the longest Get %v, want 0.006 s and more than 0", s.Seconds, s.Latency.quantile(1))
		}
	})
}

func TestGetManyCountsEachKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := job{Size: 3, Callers: 2, Batch: 2}
		c := &client{getMany: func(_ context.Context, keys []string) (int, error) {
			time.Sleep(2 * time.Millisecond)
			switch strings.Join(keys, "") {
			case "ab": // of the first caller
				return 6, nil
			case "cd":
				return 3, nil // a value is missing
			}
			t.Errorf("GetMany(%q), want ab or cd", keys)
			return 0, nil
		}}
		s := burst{Time: 5 * time.Millisecond}.run(t.Context(), j, c, []string{"a", "b", "c", "d", "e"})
		if want := "values have 3 bytes, want 6"; s.Gets != 6 || s.Failed != 6 || s.Error != want {
			t.Errorf("%d Gets, %d failed with %q, want 6, and 6 with %q", s.Gets, s.Failed, s.Error, want)
		}
	})
}

func TestFillReturnsKeysOfServer(t *testing.T) {
	j := job{Size: 3, Callers: 1, Keys: 2}
	held := make(map[string]string)
	c := &client{
		get: func(_ context.Context, key string) (int, error) { return len(held[key]), nil },
		put: func(_ context.Context, key, value string) error {
			held[key] = value
			return nil
		},
		owns: func(key string) bool { return strings.HasSuffix(key, "1") },
	}
	got, err := j.fill(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff([]string{newKey(1), newKey(11)}, got); d != "" {
		t.Errorf("keys (-want +got):\n%s", d)
	}
	if d := cmp.Diff(map[string]string{newKey(1): "vvv", newKey(11): "vvv"}, held); d != "" {
		t.Errorf("values (-want +got):\n%s", d)
	}
	if len(got[0]) != keySize {
		t.Errorf("a key has %d bytes, want %d", len(got[0]), keySize)
	}
	c.owns = func(string) bool { return false }
	if _, err := j.fill(t.Context(), c); err == nil {
		t.Error("fill = nil with a server that owns nothing, want an error")
	}
}
