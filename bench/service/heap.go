package main

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

// A service allocates more than its cache does, and each garbage collection that follows has to mark the
// cache's entries too. So every process here has a heap of its own, and makes garbage for each request.
// Without that, minutes would pass between two collections, and a turn would show neither their CPU
// time nor the memory that the heap takes just before one.

// ownHeap is the memory that the service holds beside its cache. It is enough that a process without a
// cache does not collect all the time, which would overstate the cost of the harness.
const ownHeap = 8 << 20

// A serviceHeap stands in for the allocations of the service. The zero value allocates nothing.
type serviceHeap struct {
	garbage int // bytes for each request
	held    []byte
}

func newServiceHeap(garbage int) serviceHeap {
	if garbage == 0 {
		return serviceHeap{}
	}
	return serviceHeap{garbage: garbage, held: makeResident(ownHeap)}
}

// makeResident allocates size bytes, and writes to each of their pages. A page that is never written
// is resident only if the allocator happens to reuse it, which varies between stores and between runs.
func makeResident(size int) []byte {
	const smallestPage = 4 << 10
	b := make([]byte, size)
	for i := 0; i < size; i += smallestPage {
		b[i] = 1
	}
	return b
}

// allocate makes the garbage of one request.
func (h serviceHeap) allocate() {
	if h.garbage > 0 {
		runtime.KeepAlive(makeResident(h.garbage))
	}
}

// age brings the heap into the state that it has in a service that has run for days.
//
// It first releases the pages that the start and the warm-up have left free, for which the runtime
// would take minutes. It then makes garbage until the heap has reached its full size once, and for a
// part of the way to the next collection. Processes that get different parts do not all collect in
// the same turn.
func (h serviceHeap) age(part float64) {
	debug.FreeOSMemory()
	if h.garbage == 0 {
		return
	}
	room := readMetric("/gc/heap/goal:bytes") - readMetric("/gc/heap/live:bytes")
	for range int((1 + part) * float64(room) / float64(h.garbage)) {
		h.allocate()
	}
}

// collections returns the number of garbage collections that this process has completed.
func collections() int64 { return readMetric("/gc/cycles/total:gc-cycles") }

func readMetric(name string) int64 {
	sample := []metrics.Sample{{Name: name}}
	metrics.Read(sample)
	return int64(sample[0].Value.Uint64())
}
