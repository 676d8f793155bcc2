package engine

import (
	"hash/maphash"
	"sync"
	"sync/atomic"
)

// shardCount bounds how many goroutines can start or end flights at once without waiting for
// each other. 64 is plenty for any machine and costs 25 KiB (arbitrary).
const shardCount = 64

// shards are the locks of a store, with the flights and tombstones that each guards.
type shards struct {
	seed   maphash.Seed
	closed atomic.Bool // set before Close takes the mutexes, so that a holder of one may rely on it
	all    [shardCount]shard
}

type shard struct {
	counters

	mu         sync.Mutex // guards the fields below, and changes of the entries of its keys
	flights    flightSet
	tombstones keyTombstones

	_ [64]byte // keeps neighbours off this shard's last cache line
}

// of returns the shard of a key.
func (s *shards) of(key string) *shard {
	sh, _ := s.locate(key)
	return sh
}

// locate returns the shard of a key, and the key's hash for the tables of flights.
func (s *shards) locate(key string) (sh *shard, hash uint64) {
	hash = maphash.String(s.seed, key)
	return &s.all[hash%shardCount], hash
}

// A shardSet has a bit for each shard.
type shardSet uint64

const allShards shardSet = 1<<shardCount - 1

// setOf returns the shards of some keys.
func (s *shards) setOf(keys []string) (set shardSet) {
	for _, key := range keys {
		_, hash := s.locate(key)
		set |= 1 << (hash % shardCount)
	}
	return set
}

// lock locks several shards, in the order of their numbers.
func (s *shards) lock(set shardSet) {
	for i := range s.all {
		if set>>i&1 != 0 {
			s.all[i].mu.Lock()
		}
	}
}

func (s *shards) unlock(set shardSet) {
	for i := range s.all {
		if set>>i&1 != 0 {
			s.all[i].mu.Unlock()
		}
	}
}

// each calls f for one shard after the other, with its mutex held.
func (s *shards) each(f func(sh *shard)) {
	for i := range s.all {
		sh := &s.all[i]
		sh.mu.Lock()
		f(sh)
		sh.mu.Unlock()
	}
}
