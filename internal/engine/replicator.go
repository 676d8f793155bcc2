package engine

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/handoff"
)

// standInTime is how long a process counts as a stand-in after it was asked to be one. It is longer
// than most loads take.
const standInTime = time.Minute

// A replicator sends the entries that were loaded or set here to their other holders. In a cache with replicas, these
// are the next owners of the key. A stand-in (see guests) is no holder itself, and sends its entries to all.
type replicator struct {
	*part
	standsInUntil atomic.Int64
}

func newReplicator(p *part) *replicator {
	r := &replicator{part: p}
	r.standsInUntil.Store(clock.Past)
	return r
}

// standIn notes that this process loads keys in place of their owners.
func (r *replicator) standIn() { r.standsInUntil.Store(clock.After(clock.Now(), standInTime)) }

// standsIn reports whether it did so recently.
func (r *replicator) standsIn() bool {
	until := r.standsInUntil.Load()
	return until != clock.Past && until > clock.Now()
}

// replicate sends the entry of a key. replaced says that it replaces an older one.
//
// A load may leave no entry: the key was not found, or its value is not stored. Holders that may have a stale
// value hear of that too, or they would go on serving it (TestLoadThatKeepsNothingEndsStaleValues).
func (r *replicator) replicate(key string, replaced bool) {
	standsIn := r.standsIn()
	if r.cfg.Replicas == 0 && !standsIn {
		return
	}
	view := r.ring()
	standsIn = standsIn && !slices.Contains(r.holders(view, key), view.URL)
	why := handoff.Held
	if r.cfg.StaleFor > 0 && (replaced || standsIn) {
		why = handoff.Replaced
	}
	peers := r.otherHolders(view, key)
	switch it, _, held := r.store.entries.look(key); {
	case !held && why == handoff.Held:
		return
	case held && it.copied:
		return // this process has loaded it because no owner answered
	case standsIn:
		r.store.entries.update(key, clock.Now(), func(it *item) { it.owed = uint8(len(peers)) })
	}
	for _, peer := range peers {
		r.caches.mover.Send(peer, r.part, key, why)
	}
}
