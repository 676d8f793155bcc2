package lru

import (
	"math"
	"math/bits"
	"sync"
	"sync/atomic"
)

// This file estimates what the coldest bytes of a cache are worth: how many misses one more byte would save in a turn of
// its pool's clock. It remembers a sample of the evicted entries, the ghosts, and watches for Sets of their keys. Each such
// return is a miss that the cache would have saved if it had kept the entry. The worth is the number of returns, divided by
// the bytes and the time that keeping the ghosts would have taken. That is hits for each byte and unit of time, as in LHD
// (Beckmann, Chen and Cidon, NSDI 2018), but measured for evicted entries only, so that a hit does no work for it.
//
// Hit ratios would not tell that. A cache with a few hot keys has many hits and needs no more bytes, and a scan has
// many misses that no number of bytes would save.

const (
	// The caches of a pool share poolGhosts, which take about 4 MiB, but each has from leastGhosts to mostGhosts. A round
	// may fill a roomPart of the room that is left, so that there are ghosts of all ages. The estimate is a ratio, and so does
	// not depend on the share of the evictions that become ghosts.
	poolGhosts              = 1 << 17
	leastGhosts, mostGhosts = 1 << 8, 1 << 12
	roomPart                = 32

	// Ghosts are counted by their age: under 1 turn, under 2, under 4 and so on. After the last class they are forgotten.
	ageClasses = 7

	// fade is the weight of the counts after one more turn. They are halved in 22 turns. With 5, the estimates are so
	// unsteady that there are 5 % more misses.
	fade = 31. / 32

	// An estimate from few returns is lowered, to half at fewReturns. Otherwise a single return that comes early by chance
	// would make a cache the most worthy.
	fewReturns = 8

	// leastAge is the least time, in turns, for which a ghost counts, so that no worth is infinite.
	leastAge = 1. / 1024
)

// A ghostSample has some of the entries that a cache has evicted. Its times are in turns.
type ghostSample struct {
	n      atomic.Int64 // len(byHash)
	wanted atomic.Int64 // how many more ghosts this round takes

	mu        sync.Mutex // guards the fields below; lock nothing else while it is held
	byHash    map[uint32]evictedEntry
	counted   float64 // the time up to which byteTurns has the ghosts of byHash
	all, warm tally
	hasNews   bool // a ghost has come or returned in this round
}

// A tally has the counts of some ghosts, by their class of age.
type tally [ageClasses]struct{ returns, byteTurns float64 }

type evictedEntry struct {
	bytes  uint32
	isWarm bool // its key was requested more than once lately
	at     float64
}

func (g *ghostSample) isEmpty() bool   { return g.n.Load() == 0 }
func (g *ghostSample) wantsMore() bool { return g.wanted.Load() > 0 }

func (g *ghostSample) add(hash uint32, e evictedEntry) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.byHash == nil {
		g.byHash = make(map[uint32]evictedEntry)
	}
	g.byHash[hash], g.hasNews = e, true
	g.n.Store(int64(len(g.byHash)))
	g.wanted.Add(-1)
}

// noteSet counts a return if the key is that of a ghost.
func (g *ghostSample) noteSet(hash uint32, at float64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if e, ok := g.byHash[hash]; ok {
		g.countLocked(e, at, 1)
		g.hasNews = true
		delete(g.byHash, hash)
		g.n.Store(int64(len(g.byHash)))
	}
}

// countLocked counts what it would have taken to keep a ghost until a time, and its returns.
func (g *ghostSample) countLocked(e evictedEntry, until, returns float64) {
	class := min(bits.Len(uint(max(until-e.at, 0))), ageClasses-1)
	byteTurns := float64(e.bytes) * max(until-max(e.at, g.counted), leastAge)
	g.all.add(class, returns, byteTurns)
	if e.isWarm {
		g.warm.add(class, returns, byteTurns)
	}
}

// endRound brings the counts up to a time, in a pool with a number of caches. It reports whether a ghost has come or
// returned in the round.
func (g *ghostSample) endRound(at float64, caches int) (hasNews bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for hash, e := range g.byHash {
		g.countLocked(e, at, 0)
		if at-e.at >= 1<<(ageClasses-1) {
			delete(g.byHash, hash)
		}
	}
	g.n.Store(int64(len(g.byHash)))
	if len(g.byHash) == 0 {
		g.byHash = nil // a map never shrinks
	}
	room := min(max(poolGhosts/caches, leastGhosts), mostGhosts) - len(g.byHash)
	g.wanted.Store(int64(room / roomPart))
	weight := math.Pow(fade, at-g.counted)
	g.all.scale(weight)
	g.warm.scale(weight)
	hasNews, g.hasNews, g.counted = g.hasNews, false, at
	return hasNews
}

// worth returns the worth of all ghosts or of the warm ones, whichever is more. Most evicted entries of a Zipf
// distribution are of its long tail, but a cache with more bytes would choose the warm ones to keep.
func (g *ghostSample) worth() float64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return max(g.all.worth(), g.warm.worth())
}

// forget makes the worth 0 until ghosts return again.
func (g *ghostSample) forget() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.all, g.warm = tally{}, tally{}
}

func (t *tally) add(class int, returns, byteTurns float64) {
	t[class].returns += returns
	t[class].byteTurns += byteTurns
}

func (t *tally) scale(weight float64) {
	for i := range t {
		t[i].returns *= weight
		t[i].byteTurns *= weight
	}
}

// worth returns the worth of keeping entries up to the age that pays best. Where recent keys are popular, ghosts return
// soon or never, and old ones would only dilute the estimate. In a loop, all return at the same high age.
func (t *tally) worth() (worth float64) {
	var returns, byteTurns float64
	for _, class := range t {
		if returns, byteTurns = returns+class.returns, byteTurns+class.byteTurns; returns > 0 && byteTurns > 0 {
			worth = max(worth, returns/byteTurns*returns/(returns+fewReturns))
		}
	}
	return worth
}
