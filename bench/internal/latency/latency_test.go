package latency

import (
	"encoding/json"
	"math"
	"testing"
	"time"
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
	var a, b Histogram
	for i := range 1000 { // 1 to 1000 µs, in two parts
		h := &a
		if i%3 == 0 {
			h = &b
		}
		h.Add(time.Duration(i+1) * time.Microsecond)
	}
	a.Merge(b)
	text, err := json.Marshal(a)
	if err != nil {
		t.Fatal(err)
	}
	var h Histogram
	if err := json.Unmarshal(text, &h); err != nil {
		t.Fatal(err)
	}
	for part, want := range map[float64]time.Duration{0: time.Microsecond, 0.5: 500 * time.Microsecond, 0.99: 990 * time.Microsecond, 1: time.Millisecond} {
		got := h.Quantile(part)
		if off := math.Abs(float64(got-want)) / float64(want); off > 1.0/32 {
			t.Errorf("quantile(%v) = %v, want %v", part, got, want)
		}
	}
	if got := (Histogram{}).Quantile(0.5); got != 0 {
		t.Errorf("quantile of nothing = %v, want 0", got)
	}
	var backwards Histogram
	backwards.Add(-time.Second)
	if got := backwards.Quantile(0.5); got != 0 {
		t.Errorf("quantile of a negative duration = %v, want 0", got)
	}
}
