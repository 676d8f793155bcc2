package engine

import (
	"maps"
	"math/bits"
	"sync"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
	"github.com/peercache/peercache/internal/store"
)

// This file decides whether the holders have room for the replicas of the entries in use: see replicas.go. It takes the holders to be
// like this process, and looks at a sample of the keys. It counts in periods and not in seconds, so that it works at any rate of
// requests. A period ends when the requested entries, counted once in each round, add up to the bytes that the store has.
//
// Two signs show that the replicas do not fit:
//
//   - The entries that are requested repeatedly in one period would, with their replicas, take over 13/16 of the memory, of which copies take an eighth.
//     This shows before any harm is done (TestReplicasGiveWayToEntriesInUse).
//   - Holders evict replicas that they have confirmed several times. Then they also evict their own entries that are used as often. This sees
//     what the first sign cannot: keys that only their owner reads, other caches of the node, and a holder with less room.

const (
	// sampleSize is how many of the store's entries are in the sample at most. That estimates their bytes to within a few percent.
	sampleSize = 2048

	// The holders are short of room if they lose more than one in lostPart of the replicas between two requests. Replicas then cost
	// the owners about as many misses. To rule out chance, they must have lost excessLosses more than that (a CUSUM test).
	lostPart     = 50
	excessLosses = 6

	// settledAfter is after how many confirmations in a row a replica counts for that. With 2, the new replicas that have yet to pass
	// the admission of the LRU look like a lack of room.
	settledAfter = 4

	// lossPause is how long the replicas are left alone then. Each new attempt costs up to 5 points of hit ratio for two minutes.
	lossPause = 30 * time.Minute
)

// A replicaRoom estimates whether replicas fit. The zero value says that they do.
type replicaRoom struct {
	pooled func() []*namedStore // the stores that share a node's limit; nil without one

	mu     sync.Mutex          // guards the fields below
	sample map[uint64]sighting // by the hash of the key; those of this period and the last
	stride int64               // one in so many keys is in the sample. It is a power of two, so that the sample mostly outlasts a change
	period int

	// Replicas do not fit in the periods before fitsFrom, by the first sign, and not before the time shortUntil, by the second.
	fitsFrom   int
	shortUntil int64

	// Estimates for all keys, in this period.
	requestedBytes, differentBytes int64

	excess float64 // of lost replicas
}

// A sighting is what is known of a key of the sample.
type sighting struct {
	period        int // of its last request
	countedIn     int // the last period whose differentBytes have the key
	placement     placement
	confirmations int // in a row, of the first replica in that placement
}

// A placement changes when a key gets another entry or may get other holders. A replica that is missing then was not evicted.
type placement struct {
	expiresAt int64
	ring      uint32
}

// noteRound notes the entries of a store that were requested in one round, and reports whether so many replicas of them fit.
func (r *replicaRoom) noteRound(requested []replicaEntry, s *store.Store, replicas int) (fits bool) {
	entries := s.HeldLen()
	isShort := r.takeLosses() && !r.poolHasColdMemory(s)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.sample == nil || r.requestedBytes >= s.Bytes() {
		r.beginPeriodLocked(entries)
	}
	if isShort {
		r.shortUntil = clock.After(clock.Now(), lossPause)
	}
	for _, rep := range requested {
		if rep.hash%uint64(r.stride) == 0 {
			r.noteRequestLocked(&rep)
		}
	}
	if r.differentBytes*int64(1+replicas) > s.Limit()/16*13 {
		r.fitsFrom = r.period + 2 // if the whole next period stays below
	}
	return r.fitsLocked()
}

func (r *replicaRoom) fitsLocked() bool { return r.period >= r.fitsFrom && clock.Now() >= r.shortUntil }

// noteRequestLocked notes the request for a key of the sample. A key that is requested in one round only is not in use.
func (r *replicaRoom) noteRequestLocked(rep *replicaEntry) {
	bytes := r.stride * int64(store.EntryOverhead+len(rep.key)+len(rep.bytes))
	r.requestedBytes += bytes
	seen, isRepeated := r.sample[rep.hash]
	if isRepeated && seen.countedIn != r.period {
		r.differentBytes += bytes
		seen.countedIn = r.period
	}
	if seen.placement != rep.placement || !r.fitsLocked() {
		seen.confirmations = 0
	}
	seen.period, seen.placement = r.period, rep.placement
	r.sample[rep.hash] = seen
}

// takeLosses reports whether the holders have lost too many replicas, and then begins a new count.
func (r *replicaRoom) takeLosses() (areTooMany bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if areTooMany = r.excess > excessLosses; areTooMany {
		r.excess = 0
	}
	return areTooMany
}

// poolHasColdMemory reports whether other caches fill a quarter of the node's limit with entries that are not in use. Lost replicas
// then show no lack of room. The pool takes memory from a cache until that costs it misses, and gives it back when the lost
// replicas return.
func (r *replicaRoom) poolHasColdMemory(own *store.Store) bool {
	if r.pooled == nil {
		return false
	}
	var cold int64
	for _, n := range r.pooled() {
		if n.store != own {
			cold += n.store.ColdBytes()
		}
	}
	return cold > own.Limit()/4
}

func (r *replicaRoom) beginPeriodLocked(entries int) {
	if r.sample == nil {
		r.sample = make(map[uint64]sighting)
	}
	maps.DeleteFunc(r.sample, func(_ uint64, seen sighting) bool { return seen.period < r.period })
	r.period++
	r.stride = 1 << bits.Len(uint(entries/sampleSize))
	r.requestedBytes, r.differentBytes = 0, 0
}

// noteAnswer notes whether the first holder of an entry has confirmed it.
func (r *replicaRoom) noteAnswer(rep *replicaEntry, isThere bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	seen, isSampled := r.sample[rep.hash]
	if !isSampled {
		return
	}
	switch {
	case seen.confirmations < settledAfter:
	case isThere:
		r.excess = max(r.excess-1./lostPart, 0)
	default:
		r.excess++
	}
	seen.confirmations++
	if !isThere {
		seen.confirmations = 0
	}
	r.sample[rep.hash] = seen
}
