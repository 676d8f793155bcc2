package engine

import (
	"time"
	"weak"
)

// A store drops expired entries as it stores new ones. This file drops those of a node's caches that store nothing.

// expiryInterval is the time between two passes over all entries of a node. A pass takes up to 30 ns for each entry that
// stays, so ten million entries cost a hundredth of a core.
const expiryInterval = 30 * time.Second

// newExpiryTimer returns the timer of the passes. It does not keep the caches alive, because a node that has never
// joined needs no Leave.
func newExpiryTimer(cs *Caches) *time.Timer {
	caches := weak.Make(cs)
	return time.AfterFunc(expiryInterval, func() {
		if cs := caches.Value(); cs != nil {
			cs.removeExpired()
		}
	})
}

// removeExpired makes one pass, and sets the timer for the next.
func (cs *Caches) removeExpired() {
	for _, n := range cs.stores() {
		n.store.RemoveExpired()
	}
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if !cs.stopped {
		cs.expiry.Reset(expiryInterval)
	}
}
