package trace

import (
	"math"
	"math/rand/v2"
	"slices"
	"sort"
)

// A generator appends accesses to a trace. Generators of one trace use
// different ranges of keys, unless they are meant to share them.
type generator func(b *builder, random *rand.Rand, accesses int)

// zipfKeys is the number of keys of a Zipf distribution. They begin at 0. The
// keys of other parts of a trace begin at multiples of spaceSize.
const (
	zipfKeys  = 100_000
	spaceSize = 1 << 40
)

// First keys of the parts.
const (
	driftKeys   = (iota + 1) * spaceSize
	scanKeys    // of all scans
	recencyKeys // of recency
	phaseKeys   // of the loop in phases
	loopKeys    // of the first loop; the others follow
)

// Synthetic returns artificial traces with this number of accesses each. They
// are the same at every call.
//
// Popularity on the web follows a Zipf distribution (L. Breslau et al., Web
// Caching and Zipf-like Distributions, INFOCOM 1999). That distribution says
// nothing about time, so each of the other traces has a pattern that one kind
// of cache handles badly.
func Synthetic(accesses int) []Trace {
	parts := []struct {
		name string
		gen  generator
	}{
		{"zipf-0.8", zipf(0.8)},
		{"zipf-1.0", zipf(1)},
		{"zipf-1.2", zipf(1.2)},
		{"zipf-drift", drift},
		{"zipf-scans", scans},
		{"loops-zipf", loops},
		{"recency", recency},
		{"phases", phases},
	}
	traces := make([]Trace, len(parts))
	for i, p := range parts {
		b := newBuilder(p.name)
		p.gen(b, rand.New(rand.NewPCG(1, uint64(i))), accesses)
		traces[i] = b.finish()
	}
	return traces
}

func ranks(random *rand.Rand, s float64) func() uint64 { return Zipf(random, s, zipfKeys) }

// Zipf returns a function that draws 0 to keys-1, with a probability of k that is
// proportional to (k+1)^-s. math/rand.Zipf requires s > 1.
func Zipf(random *rand.Rand, s float64, keys int) func() uint64 {
	sums := make([]float64, keys)
	sum := 0.0
	for k := range sums {
		sum += math.Pow(float64(k+1), -s)
		sums[k] = sum
	}
	return func() uint64 {
		return uint64(min(sort.SearchFloat64s(sums, random.Float64()*sum), keys-1))
	}
}

// zipf draws each access independently.
func zipf(s float64) generator {
	return func(b *builder, random *rand.Rand, accesses int) {
		rank := ranks(random, s)
		for range accesses {
			b.add(rank(), unsized)
		}
	}
}

// drift draws from a Zipf distribution whose popular keys change: every 50
// accesses a new key becomes the most popular one, and all others move down by
// one rank.
func drift(b *builder, random *rand.Rand, accesses int) {
	const every = 50
	rank := ranks(random, 1)
	for i := range accesses {
		b.add(driftKeys+spaceSize/2+rank()-uint64(i/every), unsized)
	}
}

// scans makes three quarters of its accesses by a Zipf distribution. In between
// are scans of 2,000 to 10,000 consecutive keys. Each key is scanned only once.
func scans(b *builder, random *rand.Rand, accesses int) {
	rank := ranks(random, 1)
	scanned := uint64(scanKeys)
	for n := 0; n < accesses; {
		length := 2_000 + random.IntN(8_001)
		for i := 0; i < 4*length && n < accesses; i++ {
			if i < 3*length {
				b.add(rank(), unsized)
			} else {
				b.add(scanned, unsized)
				scanned++
			}
			n++
		}
	}
}

// loops makes half of its accesses by a Zipf distribution. The other half are
// four independent loops over 300 to 20,000 keys.
func loops(b *builder, random *rand.Rand, accesses int) {
	lengths := []uint64{300, 1_000, 4_000, 20_000}
	at := make([]uint64, len(lengths))
	rank := ranks(random, 1)
	for range accesses {
		if random.IntN(2) == 0 {
			b.add(rank(), unsized)
			continue
		}
		i := random.IntN(len(lengths))
		b.add(loopKeys+uint64(i)*spaceSize+at[i]%lengths[i], unsized)
		at[i]++
	}
}

// recency accesses recently used keys. In a list ordered by last use, the
// positions of the accessed keys are distributed evenly over the orders of
// magnitude from 1 to 30,000. One access in ten is to a new key. In this model
// no policy is better than least recently used (R. L. Mattson et al.,
// Evaluation techniques for storage hierarchies, IBM Systems Journal 9, 1970).
func recency(b *builder, random *rand.Rand, accesses int) {
	const deepest = 30_000
	var list []uint64 // the most recently used key is last
	fresh := uint64(recencyKeys)
	for range accesses {
		depth := int(math.Exp(random.Float64() * math.Log(deepest)))
		var key uint64
		if random.IntN(10) == 0 || depth > len(list) {
			key = fresh
			fresh++
		} else {
			i := len(list) - depth
			key = list[i]
			list = slices.Delete(list, i, i+1)
		}
		if list = append(list, key); len(list) >= 2*deepest {
			list = slices.Delete(list, 0, deepest) // beyond the deepest position
		}
		b.add(key, unsized)
	}
}

// phases changes its pattern five times, so that a cache's experience of one
// phase is wrong in the next.
func phases(b *builder, random *rand.Rand, accesses int) {
	loop := func(b *builder, _ *rand.Rand, accesses int) {
		for i := range accesses {
			b.add(phaseKeys+uint64(i%6_000), unsized)
		}
	}
	gens := []generator{zipf(1), loop, recency, scans, loops, zipf(0.8)}
	for i, gen := range gens {
		gen(b, random, accesses*(i+1)/len(gens)-accesses*i/len(gens))
	}
}
