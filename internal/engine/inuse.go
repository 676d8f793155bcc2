package engine

import (
	"sync"

	"github.com/peercache/peercache/internal/base/clock"
)

// This file decides whether the holders have room for the replicas of the entries in use: see replicas.go. It takes the holders to be
// like this process. Confirmed replicas count as in use, so the rule limits itself.

// hasRoom reports whether the entries in use take under three quarters of the store's limit, and of the node's. Copies, new entries
// and rarely used ones need the rest (TestReplicasGiveWayToEntriesInUse). The manual advises two thirds, and the margin is needed: the
// fullest process stops first, which relieves only its peers (TestCacheOfAdvisedSizeSurvivesAnyKill).
//
// The node's limit does not count while the caches with replicas have under a quarter of it in use.
func (k *replicaKeeper) hasRoom() bool {
	n := k.named
	if most := n.store.Limit() / 4 * 3; n.store.Bytes() >= most && n.bytesInUse() >= most {
		return false
	}
	if k.pooled == nil {
		return true
	}
	quarter := n.cfg.Pool.MaxBytes() / 4
	if n.cfg.Pool.Bytes() < 3*quarter {
		return true
	}
	// Small caches keep their replicas, which are worth more than the least popular entries of a large cache.
	withReplicas := k.pooledBytesInUse(true)
	return withReplicas < quarter || withReplicas+k.pooledBytesInUse(false) < 3*quarter
}

// pooledBytesInUse adds up the node's stores with replicas, or those without.
func (k *replicaKeeper) pooledBytesInUse(withReplicas bool) (bytes int64) {
	for _, n := range k.pooled() {
		if (n.cfg.Replicas > 0) == withReplicas {
			bytes += n.bytesInUse()
		}
	}
	return bytes
}

// A usage is the latest estimate of a store's bytes in use. The zero value has none.
type usage struct {
	mu    sync.Mutex // guards the fields below, and is held during a walk
	bytes int64
	until int64
}

// bytesInUse walks the store once in a round at most, however many caches ask.
func (n *namedStore) bytesInUse() int64 {
	u := &n.usage
	u.mu.Lock()
	defer u.mu.Unlock()
	if now := clock.Now(); now >= u.until {
		u.until = clock.After(now, confirmationDelay)
		u.bytes = n.store.BytesInUse()
	}
	return u.bytes
}
