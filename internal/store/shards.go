package store

import (
	"hash/maphash"
	"sync"
	"sync/atomic"
)

// shardCount is the number of mutexes, and so bounds how many goroutines can start or end calls at the same time. 64 is
// plenty for any machine, and costs 20 KiB (arbitrary). A shardSet has room for no more.
const shardCount = 64

// shards spread the keys of a store over mutexes, by the hash of the key. Each shard has the calls and tombstones of its
// keys. The entries are not in the shards but in the LRU, so that a hit takes none of these mutexes.
type shards struct {
	seed maphash.Seed
	all  [shardCount]shard
}

type shard struct {
	peerGets atomic.Int64 // see [Call.CountRequest]

	mu         sync.Mutex // guards the fields below, and changes of the entries of its keys
	calls      callSet
	tombstones keyTombstones

	_ [64]byte // padding, so that two shards share no cache line
}

// of returns the shard of a key.
func (s *shards) of(key string) *shard {
	sh, _ := s.locate(key)
	return sh
}

// locate returns the shard of a key, and the key's hash, which a callTable uses too.
func (s *shards) locate(key string) (sh *shard, hash uint64) {
	hash = maphash.String(s.seed, key)
	return &s.all[hash%shardCount], hash
}

// A shardSet is a set of shards: bit i stands for all[i].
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

// lock locks several shards. It always takes them in the order of their indexes, so that two callers cannot deadlock.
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

// each calls f for one shard after the other, and holds that shard's mutex during the call.
func (s *shards) each(f func(sh *shard)) {
	for i := range s.all {
		sh := &s.all[i]
		sh.mu.Lock()
		f(sh)
		sh.mu.Unlock()
	}
}
