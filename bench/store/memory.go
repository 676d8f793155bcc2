package main

import (
	"encoding/json"
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"strings"

	"github.com/peercache/peercache/bench/internal/stores"
)

// A memoryJob fills a store with entries. Each key and value is a separate
// allocation, as in a service. It reads each entry once, and then as many by Zipf.
type memoryJob struct{ Entries, ValueSize int }

// A memoryUse is the memory that the entries take.
type memoryUse struct {
	Held    float64 // share of the entries that the store holds
	Bytes   float64 // live heap for each held entry
	Objects float64 // heap objects for each held entry
	Charged float64 // bytes by the store's own count for each held entry; 0 if it has none
}

// serve fills a store, and answers each burst with the CPU time of one mark.
func (j *memoryJob) serve(lib stores.Library, requests *json.Decoder, answers *json.Encoder) error {
	before := liveHeap()
	blob := strings.Repeat("v", j.ValueSize)
	loads := 0
	store, err := lib.New(stores.Config{
		Entries: j.Entries, KeySize: keySize, ValueSize: j.ValueSize, Roomy: true,
		Load: func(string) string {
			loads++
			return strings.Clone(blob)
		},
	})
	if err != nil {
		return err
	}
	defer store.Close()
	for i := range j.Entries {
		store.Set(newKey(i), strings.Clone(blob))
		if i%256 == 0 {
			store.Flush() // some libraries drop Sets that arrive too fast
		}
	}
	store.Flush()
	held, charged := 0, int64(0)
	loads = 0
	for i := range j.Entries { // the first read decodes the value
		if _, ok := store.Get(newKey(i)); ok {
			held++
		}
	}
	held -= loads // read-through stores load missing entries
	zipf := rand.NewZipf(rand.New(rand.NewPCG(1, 2)), zipfSkew, 1, uint64(j.Entries-1))
	for range j.Entries {
		store.Get(newKey(int(zipf.Uint64())))
	}
	store.Flush()
	if a, ok := store.(stores.Accountant); ok {
		charged = a.Bytes()
	}
	after := liveHeap()
	n := float64(max(held, 1))
	use := memoryUse{
		Held:    float64(held) / float64(j.Entries),
		Bytes:   float64(after.bytes-before.bytes) / n,
		Objects: float64(after.objects-before.objects) / n,
		Charged: float64(charged) / n,
	}
	debug.FreeOSMemory() // the processes of all libraries run at the same time
	return answerBursts(requests, answers, func(burst) sample {
		begin := markSeconds()
		runtime.GC()
		return sample{Nanos: 1e9 * (markSeconds() - begin), Memory: use}
	})
}

// A heap holds the size of the live heap.
type heap struct{ bytes, objects int64 }

// liveHeap collects garbage twice, because finalizers and pools keep some
// objects alive for one collection.
func liveHeap() heap {
	runtime.GC()
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return heap{int64(stats.HeapAlloc), int64(stats.HeapObjects)}
}

// markSeconds returns the CPU time that all collections have spent on marking:
// on dedicated and idle processors, and in goroutines that allocate.
func markSeconds() float64 {
	samples := []metrics.Sample{
		{Name: "/cpu/classes/gc/mark/assist:cpu-seconds"},
		{Name: "/cpu/classes/gc/mark/dedicated:cpu-seconds"},
		{Name: "/cpu/classes/gc/mark/idle:cpu-seconds"},
	}
	metrics.Read(samples)
	sum := 0.0
	for _, s := range samples {
		sum += s.Value.Float64()
	}
	return sum
}
