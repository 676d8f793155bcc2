// Package stripe spreads counters over cache lines, so that processors that count at the same time seldom write to the
// same line.
package stripe

import "unsafe"

// OfGoroutine returns a number below n for the calling goroutine. n must be a power of two.
//
// It tells goroutines apart by the address of their stacks, the smallest of which have 2 KiB. The number changes when a
// stack grows, which does no harm to a counter.
func OfGoroutine(n int) int {
	var onStack byte
	hash := uint64(uintptr(unsafe.Pointer(&onStack))>>11) * 0x9e3779b97f4a7c15
	return int(hash >> 32 & uint64(n-1))
}
