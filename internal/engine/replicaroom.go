package engine

import (
	"maps"
	"sync"

	"github.com/peercache/peercache/internal/store"
)

// This file decides whether the holders have room for the replicas of the entries in use: see replicas.go. It takes the holders to be
// like this process, and looks at a sample of the keys. It counts in periods and not in seconds, so that it works at any rate of
// requests. A period ends when the requested entries, counted once in each round, add up to the bytes that the store has.
//
// Two signs show that the replicas do not fit:
//
//   - The different entries of one period would, with their replicas, take over 13/16 of the memory, of which copies take an eighth.
//     This shows before any harm is done (TestReplicasGiveWayToEntriesInUse).
//   - Holders evict replicas that they have confirmed several times. Then they also evict their own entries that are used as often. This sees
//     what the first sign cannot: keys that only their owner reads, other caches of the node, and a holder with less room.

const (
	// sampleSize is about how many of the store's entries are in the sample. That estimates their bytes to within a few percent.
	sampleSize = 2048

	// The holders are short of room if they lose more than one in lostPart of the replicas between two requests. Replicas then cost
	// the owners about as many misses. To rule out chance, they must have lost excessLosses more than that (a CUSUM test).
	lostPart     = 50
	excessLosses = 6

	// settledAfter is after how many confirmations in a row a replica counts for that. With 2, the new replicas that have yet to pass
	// the admission of the LRU look like a lack of room.
	settledAfter = 4

	// lossPause is for how many periods the replicas are left alone then. Each new attempt costs up to half a period of misses.
	lossPause = 32
)

// A replicaRoom estimates whether replicas fit. The zero value says that they do.
type replicaRoom struct {
	pooled func() []*namedStore // the stores that share a node's limit; nil without one

	mu     sync.Mutex          // guards the fields below
	sample map[uint64]sighting // by the hash of the key; those of this period and the last
	period int
	pause  int // the number of periods, from this one on, in which replicas do not fit

	// Estimates for all keys, in this period.
	requestedBytes, differentBytes int64

	excess float64 // of lost replicas
}

// A sighting is what is known of a key of the sample.
type sighting struct {
	period        int // of its last request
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
	stride := int64(1 + s.HeldLen()/sampleSize)
	isShort := r.takeLosses() && !r.poolHasColdMemory(s)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.sample == nil || r.requestedBytes >= s.Bytes() {
		r.beginPeriodLocked()
	}
	for _, rep := range requested {
		if rep.hash%uint64(stride) != 0 {
			continue
		}
		seen, bytes := r.sample[rep.hash], stride*int64(store.EntryOverhead+len(rep.key)+len(rep.bytes))
		r.requestedBytes += bytes
		if seen.period != r.period {
			r.differentBytes += bytes
		}
		if seen.placement != rep.placement || r.pause > 0 {
			seen.confirmations = 0
		}
		r.sample[rep.hash] = sighting{r.period, rep.placement, seen.confirmations}
	}
	if r.differentBytes*int64(1+replicas) > s.Limit()/16*13 {
		r.pause = max(r.pause, 2) // until a whole period stays below
	}
	if isShort {
		r.pause = lossPause
	}
	return r.pause == 0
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

func (r *replicaRoom) beginPeriodLocked() {
	if r.sample == nil {
		r.sample = make(map[uint64]sighting)
	}
	maps.DeleteFunc(r.sample, func(_ uint64, seen sighting) bool { return seen.period < r.period })
	r.period++
	r.pause = max(r.pause-1, 0)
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
