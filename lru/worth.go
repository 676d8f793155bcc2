package lru

import (
	"math/bits"
	"sync"
	"sync/atomic"
)

// This file estimates what the coldest bytes of a cache are worth: how many misses one more byte would save in a round
// of its pool. It remembers a sample of the evicted entries, the ghosts, and watches for Sets of their keys. Each such
// return is a miss that the cache would have saved if it had kept the entry. The worth is the number of returns, divided by
// the bytes and the time that keeping the ghosts would have taken. That is the hit density of Beckmann, Chen and Cidon
// ("LHD", NSDI 2018), measured for evicted entries only, so that a hit does no work for it.
//
// Hit ratios would not tell that. A cache with a few hot keys has many hits and needs no more bytes, and a scan has
// many misses that no number of bytes would save.

const (
	// ghostsPerRound is how many entries become ghosts in each round. The estimate is a ratio, so it does not depend on the
	// share of the evictions that these are.
	ghostsPerRound = 16

	// Ghosts are counted by their age: under 1 round, under 2, under 4 and so on. After the last class they are forgotten.
	// So a cache has 2,048 ghosts at most, which take about 60 KiB.
	ageClasses = 8

	// fade is the weight of the counts after one more round. They are halved in five rounds.
	fade = 7. / 8

	// Fewer returns than leastReturns count as none. So a cache whose last ghosts have returned long ago has to show its
	// worth again.
	leastReturns = 0.1

	// leastAge is the least time, in rounds, for which a ghost counts, so that no worth is infinite.
	leastAge = 1. / 1024
)

// A ghostSample has some of the entries that a cache has evicted. Its times are in rounds.
type ghostSample struct {
	n atomic.Int64 // len(byHash)

	mu      sync.Mutex // guards the fields below; lock nothing else while it is held
	byHash  map[uint32]evictedEntry
	counted float64 // the time up to which byteRounds has the ghosts of byHash
	byAge   [ageClasses]struct{ returns, byteRounds float64 }
}

type evictedEntry struct {
	bytes uint32
	at    float64
}

func (g *ghostSample) isEmpty() bool { return g.n.Load() == 0 }

func (g *ghostSample) add(hash, bytes uint32, at float64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.byHash == nil {
		g.byHash = make(map[uint32]evictedEntry)
	}
	g.byHash[hash] = evictedEntry{bytes, at}
	g.n.Store(int64(len(g.byHash)))
}

// noteSet counts a return if the key is that of a ghost.
func (g *ghostSample) noteSet(hash uint32, at float64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if e, ok := g.byHash[hash]; ok {
		g.byAge[g.countLocked(e, at)].returns++
		delete(g.byHash, hash)
		g.n.Store(int64(len(g.byHash)))
	}
}

// countLocked counts what it would have taken to keep a ghost until a time, and returns its class of age.
func (g *ghostSample) countLocked(e evictedEntry, until float64) (class int) {
	class = min(bits.Len(uint(max(until-e.at, 0))), ageClasses-1)
	g.byAge[class].byteRounds += float64(e.bytes) * max(until-max(e.at, g.counted), leastAge)
	return class
}

// endRound returns the worth at the end of a round.
//
// That is the worth of keeping entries up to the age that pays best. Where recent keys are popular, ghosts return soon
// or never, and old ones would only dilute the estimate. In a loop, all return at the same high age.
func (g *ghostSample) endRound(at float64) (worth float64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for hash, e := range g.byHash {
		if g.countLocked(e, at); at-e.at >= 1<<(ageClasses-1) {
			delete(g.byHash, hash)
		}
	}
	if g.n.Store(int64(len(g.byHash))); len(g.byHash) == 0 {
		g.byHash = nil // a map never shrinks
	}
	g.counted = at
	var returns, byteRounds float64
	for i := range g.byAge {
		class := &g.byAge[i]
		returns, byteRounds = returns+class.returns, byteRounds+class.byteRounds
		if returns >= leastReturns {
			worth = max(worth, returns/byteRounds)
		}
		class.returns, class.byteRounds = class.returns*fade, class.byteRounds*fade
	}
	return worth
}
