package main

import (
	"math"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"strings"
	"sync"

	"github.com/peercache/peercache/bench/internal/program"
	"github.com/peercache/peercache/bench/internal/stores"
)

// A boundJob sets Times as many bytes as the store may hold, in values of various sizes, from several goroutines at
// full speed. It does that twice: for the live heap, which takes forced garbage collections, and then without them for
// the resident memory, with the default settings of the garbage collector.
type boundJob struct {
	Bytes   int64 // that the store may hold
	Times   int
	Writers int
}

// A boundPeak holds maximum values, relative to the capacity of the store.
type boundPeak struct {
	Charged float64 // by the store's own count, after every Set; 0 if it has none
	Heap    float64 // live heap, at several times
	End     float64 // live heap at the end

	Resident float64 // private memory, with the room that the garbage collector takes; 0 if the system does not tell it
}

const (
	// The sizes of values are distributed evenly over the orders of magnitude
	// between these limits. Most values are small, and most bytes are in large
	// ones.
	smallestValue, largestValue = 16, 64 << 10

	// checks is the number of measurements of the live heap. Arbitrary.
	checks = 16
)

func (j *boundJob) measure(lib stores.Library) (boundPeak, error) {
	blob := strings.Repeat("v", largestValue)
	before := liveHeap().bytes
	debug.FreeOSMemory()
	residentBefore := program.ResidentBytes(os.Getpid())
	store, err := lib.New(stores.Config{
		Bytes: j.Bytes, Whole: true, KeySize: keySize,
		Load: func(key string) string { return strings.Clone(blob[:sizeOf(key)]) },
	})
	if err != nil {
		return boundPeak{}, err
	}
	defer store.Close()
	accountant, counts := store.(stores.Accountant)

	peak := boundPeak{}
	keys := make([]int, j.Writers) // number of keys of each writer
	share := j.Bytes * int64(j.Times) / int64(checks*j.Writers)
	setShare := func() {
		charged := make([]int64, j.Writers)
		var wg sync.WaitGroup
		for w := range j.Writers {
			wg.Go(func() {
				for set := int64(0); set < share; {
					key := newKey(keys[w]*j.Writers + w)
					keys[w]++
					size := sizeOf(key)
					store.Set(key, strings.Clone(blob[:size]))
					set += int64(len(key) + size)
					if counts {
						charged[w] = max(charged[w], accountant.Bytes())
					}
				}
			})
		}
		wg.Wait()
		for _, n := range charged {
			peak.Charged = max(peak.Charged, float64(n)/float64(j.Bytes))
		}
	}
	for range checks {
		setShare()
		peak.End = float64(liveHeap().bytes-before) / float64(j.Bytes)
		peak.Heap = max(peak.Heap, peak.End)
	}
	for range checks {
		setShare()
		resident := program.ResidentBytes(os.Getpid()) - residentBefore
		peak.Resident = max(peak.Resident, float64(resident)/float64(j.Bytes))
	}
	return peak, nil
}

// sizeOf returns the size of a key's value. It is random, but always the same
// for a key.
func sizeOf(key string) int {
	var seed [32]byte
	copy(seed[:], key)
	u := rand.New(rand.NewChaCha8(seed)).Float64()
	return int(smallestValue * math.Pow(float64(largestValue)/smallestValue, u))
}
