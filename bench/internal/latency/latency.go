// Package latency collects the durations of calls, and gives their quantiles.
package latency

import (
	"math/bits"
	"time"
)

// A Histogram counts durations in nanoseconds. Each power of two has 32
// buckets, as in HdrHistogram (http://hdrhistogram.org), so a bucket is at most
// 1/32 as wide as its values. The zero value is empty. A Histogram is not safe
// for concurrent use: each caller has its own, and they are merged later. Its
// JSON form is a list.
type Histogram []int64

const (
	subBits    = 5
	subBuckets = 1 << subBits
)

// bucket returns the index of the bucket for n.
func bucket(n uint64) int {
	shift := max(bits.Len64(n)-subBits-1, 0)
	return shift<<subBits + int(n>>shift) // each number below 64 has its own bucket
}

// middle returns the number in the middle of a bucket.
func middle(index int) uint64 {
	shift := max(index>>subBits-1, 0)
	first := uint64(index-shift<<subBits) << shift
	return first + uint64(1)<<shift/2
}

// Add counts a duration.
func (h *Histogram) Add(d time.Duration) {
	i := bucket(uint64(max(d, 0)))
	h.grow(i + 1)
	(*h)[i]++
}

// Merge adds the counts of another Histogram.
func (h *Histogram) Merge(from Histogram) {
	h.grow(len(from))
	for i, n := range from {
		(*h)[i] += n
	}
}

// grow makes room for n buckets.
func (h *Histogram) grow(n int) {
	if n > len(*h) {
		*h = append(*h, make([]int64, n-len(*h))...)
	}
}

// Quantile returns the duration that the given part of the durations does not
// exceed, with an error of at most 1/64. Without durations it returns 0.
func (h Histogram) Quantile(part float64) time.Duration {
	var all int64
	for _, n := range h {
		all += n
	}
	rank := max(int64(part*float64(all)+0.5), 1)
	for i, n := range h {
		if rank -= n; rank <= 0 {
			return time.Duration(middle(i))
		}
	}
	return 0
}
