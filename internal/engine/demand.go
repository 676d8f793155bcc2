package engine

import (
	"sync"

	"github.com/peercache/peercache/internal/store"
)

// An entry's heat, the count of its recent requests, fades only while a store evicts. If the keys in use shrink to some that are
// cached already, as after a peak, the abandoned entries count as in use until they expire, and inuse.go finds no room. This file
// lets the replicas return then (TestReplicasReturnAfterPeak).

const (
	// demandSample is about how many of a store's keys may be sampled. A third of them gives an estimate to within a few percent.
	demandSample = 4096

	// demandSpan is for how many requests the demand must stay small, in multiples of the store's entries. A key counts once in a round.
	// A fixed time would not do, because a large cache may need hours to request each of its keys.
	demandSpan = 4
)

// A demand estimates how many different keys the peers request from a store. The zero value is ready.
type demand struct {
	mu       sync.Mutex          // guards the fields below, which describe the current observation
	sample   map[uint64]struct{} // hashes of keys; nil if the next round begins an observation
	stride   int                 // one in so many keys is sampled
	bytes    int64               // of the sampled entries, without their decoded forms
	requests int64
	evicted  int64 // the store's EvictedBytes at the beginning
}

// staysSmall notes the keys of a round. It reports whether the keys of a whole demandSpan, with their replicas, make up at most two
// thirds of the store's entries and bytes. The observation begins anew once they are more, or a quarter of the store has been evicted.
// The latter limits the harm if the store's other entries are in use after all, by the owner's own callers.
func (d *demand) staysSmall(n *namedStore, requested map[string]struct{}) bool {
	s, entries := n.store, n.store.Len()
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.sample == nil {
		d.sample, d.stride = make(map[uint64]struct{}), 1+entries/demandSample
		d.bytes, d.requests, d.evicted = 0, 0, s.EvictedBytes()
	}
	for key := range requested {
		hash := n.Hash(key)
		if _, isCounted := d.sample[hash]; isCounted || hash%uint64(d.stride) != 0 {
			continue
		}
		if e, ok := s.Peek(key); ok {
			d.sample[hash] = struct{}{}
			d.bytes += int64(store.EntryOverhead+len(key)) + e.Size()
		}
	}
	fits := func(sampled, all int64) bool { return sampled*int64(d.stride) <= all/3*2/int64(1+n.cfg.Replicas) }
	if !fits(int64(len(d.sample)), int64(entries)) || !fits(d.bytes, s.Bytes()) || s.EvictedBytes()-d.evicted > s.Bytes()/4 {
		d.sample = nil
		return false
	}
	d.requests += int64(len(requested))
	return d.requests >= demandSpan*int64(entries)
}
