package lru

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// This file decides which cache of a full pool has to evict. No cache has a share that is set aside for it. A cache that
// needs space takes it from a cache whose coldest bytes are worth less than its own (worth.go), and otherwise evicts its
// own entries. So the division moves until a byte is worth the same in all caches, which is where the misses are fewest.
//
// The worth cannot protect a cache of few entries, which would have to lose them to show their worth. So a small cache keeps its
// entries while it is in use. An unused cache gives to any other, down to a 1,024th of the pool. To tell which caches are in use, the
// first hit of each round sets a flag.
//
// The pool ranks its caches once in each round.

// The numbers were chosen with BenchmarkTenCaches of internal/clustertest/loads.
const (
	// A round ends when the caches have evicted a roundPart of the pool's bytes, or after roundTime. So the division
	// follows a change of the load soon, whether there are many misses or few.
	roundPart = 16
	roundTime = 2 * time.Second

	// The pool's own clock counts turns. A turn passes while a roundPart of the bytes is evicted, or in turnTime. So an
	// estimate rests on nearly as many events in a quiet process as in a busy one.
	turnTime = 16 * time.Second

	// The quota of a cache is how many entries others may take from it in a round: twice as many as it has evicted in
	// the last round, but within these parts of its entries. It begins small, because only evictions show what the
	// entries are worth. A cache of few entries begins with one, but with no more than a fewEntriesPart.
	leastQuotaPart = 2048
	fewEntriesPart = 64
	mostQuotaPart  = 16

	// A cache that ranks high evicts nothing, and so would never show that its load has changed. Its worth is forgotten
	// after idleTime without news, once its bytes could have saved forgoneMisses in another cache. To find the worth again
	// costs it about ten misses.
	forgoneMisses = 200

	// A cache that has had no Set and no hit for idleTime is idle, and caches of at least its worth take from it without a quota. That
	// leaves most of two minutes for them to fill the space.
	idleTime = 30 * time.Second

	// After unusedTime any cache takes from it, also below its floor. That spares a cache which is read once a minute, and still
	// leaves 45 seconds of the two minutes.
	unusedTime = 75 * time.Second

	// An unused cache keeps one part in remnantPart of the pool, so that a few keys survive however seldom they are read. All
	// remnants together have one part in allRemnantsPart at most (arbitrary).
	remnantPart     = 1024
	allRemnantsPart = 32

	// The floor of a cache is how many bytes it may have whatever its worth, unless it is unused. That is an equal share of the
	// pool divided by floorPart. So a cache keeps some entries although nothing is known about it (arbitrary).
	floorPart = 16

	// A cache is small while one part in smallPart of the pool is enough for it, and has that much as its floor. The worth cannot
	// protect such a cache: it would have to lose its few entries again and again to show that they are needed. The part is a
	// hundredth, with a margin. A scan outgrows it, and then has the ordinary floor.
	smallPart = 64
)

// A Pool is a memory bound that several caches share. A cache joins it through [Options].Pool. The sum of the charges
// of all its caches never exceeds the pool's MaxBytes. Their minor entries together are bounded by an eighth of
// MaxBytes, which caches with Options.MinorFillsRoom may exceed while there is free space. The caches may have
// different value types, but must use the same clock.
//
// Any cache may use the free space. When the pool is full, space moves to the cache in which it saves the most misses:
// a cache whose evicted entries are soon set again grows, and a cache whose evicted entries are not set again shrinks.
// In a cache with protected entries, a miss of an evicted key counts like a Set of it.
// A cache that has had no Set and no hit for 75 seconds loses its entries first. A cache that is in use and needs less than
// a 64th of MaxBytes keeps all its entries, unless such caches together have more than half of MaxBytes.
//
// The pool has no goroutine, and does this work within calls of Set. So a call to one cache may evict entries of another
// cache, and run that cache's OnDeparture.
//
// All methods are safe for concurrent use.
type Pool struct {
	budget  budgets
	evicted atomic.Int64          // bytes of major entries, in this round
	round   atomic.Pointer[round] // replaced with mu held

	// gatherMu is to the caches of the pool what their own gatherMu is to their shards. Lock it after a cache's.
	gatherMu sync.Mutex

	mu sync.Mutex // lock it before any shard's mutex
}

// A round has the ranking that holds until the next round. It is never changed.
type round struct {
	hasBegun  bool // false until the first Set
	began     int64
	turn      float64  // the pool's clock at the beginning
	demand    float64  // the highest worth among the caches that had to evict for themselves in the last round
	isCrowded bool     // the small caches have more than half of the pool, and so only the ordinary floor
	ranking   []ranked // all members: the unused ones, the idle ones, and then the others with the least worth first
}

// beganAfter reports whether the round began d or more after a time.
func (r *round) beganAfter(at int64, d time.Duration) bool {
	return float64(r.began)-float64(at) >= float64(d)
}

// A ranked member has its standing in a round.
type ranked struct {
	*member
	isIdle   bool
	isUnused bool // and so also idle
	worth    float64
	quota    float64 // in entries
	luck     float64 // from 0 to 1; it rounds the quota up or down at random, which matters for a cache of few entries
}

// hasToGive reports whether the member has to evict one more entry for a cache of some worth. The closer the two are in
// worth, the less of the quota counts, so that the division comes to rest.
func (r *ranked) hasToGive(worth float64) bool {
	return r.worth < worth && float64(r.given.Load())+r.luck < r.quota*(1-r.worth/worth)
}

// NewPool returns a pool of maxBytes, without caches. With zero or less, its caches store nothing.
func NewPool(maxBytes int64) *Pool {
	p := new(Pool)
	p.budget.all.max.Store(max(maxBytes, 0))
	p.budget.minor.max.Store(max(maxBytes, 0) / minorShare)
	p.round.Store(new(round))
	return p
}

// MaxBytes returns the bound of the pool.
func (p *Pool) MaxBytes() int64 { return p.budget.all.max.Load() }

// Bytes returns how much of MaxBytes is in use, counted as for [Cache.Bytes]. It takes no lock.
func (p *Pool) Bytes() int64 { return p.budget.all.used.Load() }

// add makes a cache a member. It ranks last until the next round, with no quota.
func (p *Pool) add(m *member) {
	p.changeRanking(func(all []ranked) []ranked { return append(all, ranked{member: m, worth: math.Inf(1)}) })
}

// retire makes a member idle for good, and ranks it first.
func (p *Pool) retire(m *member) {
	p.changeRanking(func(all []ranked) []ranked {
		i := slices.IndexFunc(all, func(r ranked) bool { return r.member == m })
		if i < 0 {
			return all
		}
		m.isRetired.Store(true)
		return slices.Insert(slices.Delete(all, i, i+1), 0, ranked{member: m, isIdle: true, isUnused: true})
	})
}

func (p *Pool) remove(m *member) {
	p.changeRanking(func(all []ranked) []ranked {
		return slices.DeleteFunc(all, func(r ranked) bool { return r.member == m })
	})
}

func (p *Pool) changeRanking(change func(all []ranked) []ranked) {
	p.mu.Lock()
	defer p.mu.Unlock()
	next := *p.round.Load()
	next.ranking = change(slices.Clone(next.ranking))
	p.round.Store(&next)
}

// remnant returns how many bytes an unused cache keeps.
func (p *Pool) remnant(r *round) int64 {
	return p.MaxBytes() / max(remnantPart, allRemnantsPart*int64(len(r.ranking)))
}

// progress returns how much has passed since a round began, from 0 to 1, if 1 is a roundPart of the bytes or a duration.
func (p *Pool) progress(r *round, now int64, whole time.Duration) float64 {
	byBytes := float64(p.evicted.Load()) * roundPart / float64(max(p.MaxBytes(), 1))
	byTime := (float64(now) - float64(r.began)) / float64(whole)
	return min(max(byBytes, byTime), 1)
}

// turn reads the pool's clock.
func (p *Pool) turn(now int64) float64 {
	r := p.round.Load()
	return r.turn + p.progress(r, now, turnTime)
}

// advance begins the next round if that is due, unless another call is doing so. The caller holds no shard's mutex.
func (p *Pool) advance(now int64) {
	r := p.round.Load()
	if r.hasBegun && p.progress(r, now, roundTime) < 1 || !p.mu.TryLock() {
		return
	}
	defer p.mu.Unlock()
	if p.round.Load() != r {
		return
	}
	next := &round{hasBegun: true, began: now, turn: p.turn(now), ranking: make([]ranked, len(r.ranking))}
	var bytesOfSmall int64
	for i, old := range r.ranking {
		evictedForItself := old.evictions.Load() > old.given.Load()
		old.judgeSizeLocked(evictedForItself, next)
		if !old.isLarge.Load() {
			bytesOfSmall += old.bytes()
		}
		next.ranking[i] = old.endRoundLocked(r, next)
		if evictedForItself {
			next.demand = max(next.demand, next.ranking[i].worth)
		}
	}
	next.isCrowded = bytesOfSmall > p.MaxBytes()/2
	order := func(r ranked) float64 {
		switch {
		case r.isUnused:
			return -2
		case r.isIdle:
			return -1
		}
		return r.worth
	}
	slices.SortStableFunc(next.ranking, func(a, b ranked) int { return cmp.Compare(order(a), order(b)) })
	p.evicted.Store(0)
	p.round.Store(next)
}

// pooled is a [Cache] of any type, as the other caches of its pool see it.
type pooled interface {
	Len() int

	// evictForOther evicts one entry, chosen as for a major entry of its own, and reports whether it found one. The caller has to
	// call notify, unless that is nil, when it holds no more locks.
	evictForOther(minorOnly bool, now int64) (evicted bool, notify func())

	// findColder looks for major entries that have expired or have less than a heat, and that together have the missing bytes.
	// It may find fewer. evictVictims evicts them. The caller of both holds no lock.
	findColder(missing int64, heat int, now int64) victims
	evictVictims(vs victims, now int64)
}

// A member is a cache in a pool.
type member struct {
	pool   *Pool
	cache  pooled
	budget *budgets // of the cache
	ghosts ghostSample

	hasHit    *atomic.Bool // a hit has come in this round
	hasSet    atomic.Bool  // a Set has
	isLarge   atomic.Bool  // it is not small: see smallPart
	isRetired atomic.Bool
	evictions atomic.Int64  // of major entries in this round, for whichever cache
	given     atomic.Int64  // entries evicted for other caches in this round
	worth     atomic.Uint64 // as in the ranking, by math.Float64bits

	// noDonorIn is a round in which a search for a cache of less worth has failed. It is not repeated in that round.
	noDonorIn atomic.Pointer[round]

	// Guarded by the pool's mu.
	usedAt  int64   // about when the last Set or hit came
	largeAt int64   // the end of the last round in which the floor of a small cache was not enough
	newsAt  int64   // the end of the last round in which a ghost came or returned
	forgone float64 // the misses that its bytes could have saved in another cache since then
}

func newMember(p *Pool, cache pooled, budget *budgets, hasHit *atomic.Bool) *member {
	return &member{pool: p, cache: cache, budget: budget, hasHit: hasHit, usedAt: math.MinInt64, largeAt: math.MinInt64}
}

// noteSet is called before each Set, with no lock held.
func (m *member) noteSet(hash uint32, minor bool, now int64) {
	m.pool.advance(now)
	raise(&m.hasSet)
	if !minor && !m.ghosts.isEmpty() {
		m.ghosts.noteSet(hash, m.pool.turn(now))
	}
}

// noteEviction is called for each major entry that is evicted.
func (m *member) noteEviction(hash, bytes uint32, isWarm bool, now int64) {
	m.evictions.Add(1)
	if m.ghosts.wantsMore() {
		m.ghosts.add(hash, evictedEntry{bytes, isWarm, m.pool.turn(now)})
	}
	m.pool.evicted.Add(int64(bytes))
}

// endRoundLocked ends the round r, and returns the member as the next one ranks it.
func (m *member) endRoundLocked(r, next *round) ranked {
	// No round ends while there is no Set, which may be for hours. So the Sets of a round have come near its beginning, but a
	// hit may have come just now.
	if m.hasSet.Swap(false) {
		m.usedAt = r.began
	}
	if m.hasHit.Swap(false) {
		m.usedAt = next.began
	}
	m.forgone += float64(m.bytes()) * r.demand * (next.turn - r.turn)
	if m.ghosts.endRound(next.turn, len(r.ranking)) {
		m.newsAt, m.forgone = next.began, 0
	} else if next.beganAfter(m.newsAt, idleTime) && m.forgone >= forgoneMisses {
		m.ghosts.forget()
	}
	result := ranked{
		member:   m,
		isIdle:   m.isRetired.Load() || next.beganAfter(m.usedAt, idleTime),
		isUnused: m.isRetired.Load() || next.beganAfter(m.usedAt, unusedTime),
		worth:    m.ghosts.worth(),
		luck:     rand.Float64(),
	}
	evictions := m.evictions.Swap(0)
	if m.bytes() > 0 {
		entries := float64(m.cache.Len())
		result.quota = min(max(2*float64(evictions), entries/leastQuotaPart, min(entries/fewEntriesPart, 1)), entries/mostQuotaPart)
	}
	m.given.Store(0)
	m.worth.Store(math.Float64bits(result.worth))
	return result
}

// judgeSizeLocked decides whether the cache is small in the next round. A cache that has needed more stays large until it has lost no
// entry for a while. So a scan stays large for as long as it goes on. Call it before endRoundLocked.
func (m *member) judgeSizeLocked(evictedForItself bool, next *round) {
	if evictedForItself || m.isLarge.Load() && m.evictions.Load() > 0 || m.bytes() > m.pool.MaxBytes()/smallPart {
		m.largeAt = next.began
	}
	m.isLarge.Store(!next.beganAfter(m.largeAt, unusedTime))
}

// floor returns how many bytes the cache may have whatever its worth, unless it is unused.
func (m *member) floor(r *round) int64 {
	floor := m.pool.MaxBytes() / floorPart / int64(max(len(r.ranking), 1))
	if m.isLarge.Load() || r.isCrowded {
		return floor
	}
	return max(floor, m.pool.MaxBytes()/smallPart)
}

// isUsedInRound reports whether the cache has had a Set or a hit since it was ranked.
func (m *member) isUsedInRound() bool { return m.hasSet.Load() || m.hasHit.Load() }

// raise sets a flag. It writes only if that is a change, so that all processors keep the flag in their caches.
func raise(flag *atomic.Bool) {
	if !flag.Load() {
		flag.Store(true)
	}
}

func (m *member) bytes() int64      { return m.budget.all.used.Load() }
func (m *member) minorBytes() int64 { return m.budget.minor.used.Load() }

// A donor is a cache that has to evict for another one.
type donor struct {
	member    *member // nil if there is none
	minorOnly bool    // it is the bound or the share of the minor entries that is reached
}

// chooseDonor returns the cache that has to make the missing space for an entry of m, or none if m has to do that itself.
// evictable is how many bytes m could free itself.
func (m *member) chooseDonor(missing space, evictable int64) donor {
	switch {
	case m.budget.all.isShort(missing.all):
		return donor{} // its own bound is reached
	case m.budget.minorFillsRoom:
		if holder := m.surplusHolder(missing); holder == m {
			return donor{}
		} else if holder != nil {
			return donor{holder, true}
		}
	case m.budget.minor.isShort(missing.minor):
		return donor{}
	case m.pool.budget.minor.isShort(missing.minor):
		return donor{m.minorDonor(missing.minor), true}
	}
	return donor{member: m.majorDonor(missing.all, evictable)}
}

// majorDonor is chooseDonor for a full pool in which no minor entry has to go. It returns nil for none.
func (m *member) majorDonor(missing, evictable int64) *member {
	r := m.pool.round.Load()
	if other := m.lessWorthy(r); other != nil {
		return other
	}
	if evictable >= max(m.floor(r), missing) {
		return nil
	}
	// m is below its floor, or all its entries would not make enough space.
	for _, sparesFloor := range [...]bool{true, false} {
		for _, other := range r.ranking {
			if other.member != m && other.bytes() > 0 && (!sparesFloor || other.bytes() > other.floor(r)) {
				return other.member
			}
		}
	}
	return nil
}

// lessWorthy returns the first cache of the ranking that is unused, or is above its floor and has to give to m: because
// it is idle and worth no more, or because it is worth less and has not used up its quota.
func (m *member) lessWorthy(r *round) *member {
	if m.noDonorIn.Load() == r {
		return nil
	}
	worth := math.Float64frombits(m.worth.Load())
	for _, other := range r.ranking {
		switch {
		case other.member == m || other.bytes() == 0:
		case other.isRetired.Load(), other.isUnused && !other.isUsedInRound() && other.bytes() > m.pool.remnant(r):
			return other.member
		case other.bytes() <= other.floor(r):
		case other.isIdle && !other.isUsedInRound() && other.worth <= worth, other.hasToGive(worth):
			return other.member
		}
	}
	m.noDonorIn.Store(r)
	return nil
}

// minorDonor returns the cache with the most bytes in minor entries, if that has more than m would have with need more.
// So caches that want more minor entries than fit get equal parts.
func (m *member) minorDonor(need int64) (most *member) {
	own := m.minorBytes()
	if own >= max(m.pool.budget.minor.max.Load()/2, need) {
		return nil
	}
	least := own + need
	if own < need { // its own entries cannot make the space
		least = 0
	}
	for _, other := range m.pool.round.Load().ranking {
		if bytes := other.minorBytes(); other.member != m && bytes > least {
			most, least = other.member, bytes
		}
	}
	return most
}

// evictColderOfOther frees the missing bytes in the largest other cache, from entries that have expired or have less than a
// heat. If it finds too few, it evicts nothing and returns false.
func (m *member) evictColderOfOther(missing int64, heat int, now int64) bool {
	other := m.largestOther((*member).bytes)
	if other == nil {
		return false
	}
	colder := other.cache.findColder(missing, heat, now)
	if colder.bytes < missing {
		return false
	}
	other.cache.evictVictims(colder, now)
	return true
}

// evictMinorOfOthers evicts minor entries of other caches until so many bytes are free or in minor entries of m.
func (m *member) evictMinorOfOthers(bytes, now int64) {
	for m.pool.budget.all.isShort(bytes - m.minorBytes()) {
		other := m.largestOther((*member).minorBytes)
		if other == nil {
			return
		}
		evicted, notify := other.cache.evictForOther(true, now)
		if notify != nil {
			notify()
		}
		if !evicted {
			return
		}
	}
}

// largestOther returns the other cache with the greatest size, or nil if all have the size 0.
func (m *member) largestOther(size func(*member) int64) (largest *member) {
	var most int64
	for _, other := range m.pool.round.Load().ranking {
		if n := size(other.member); other.member != m && n > most {
			largest, most = other.member, n
		}
	}
	return largest
}
