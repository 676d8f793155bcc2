package engine

import (
	"slices"
	"time"
)

// This file keeps the entries of a closed cache for a while, so that Leave can still hand them off
// to the node's peers.
//
// Deferred calls run in reverse order, so a program that defers Node.Leave and later defers
// Cache.Close closes its caches before it leaves. If Close dropped the entries at once, such a
// program would never hand anything off.
//
// While a closed cache waits, neither callers nor peers can read from it, but it still receives
// invalidations and takes part in the handoff. A new cache with the same name is unrelated to it,
// and starts empty. Entries that are dropped because no Leave came are counted as "left behind".

// leaveGracePeriod is how long the entries of a closed cache wait for a Leave. The value is
// arbitrary. It leaves time for the other deferred calls of an exiting program, such as closing its
// database.
const leaveGracePeriod = 10 * time.Second

// A closedCache is a cache that is closed, but still has its entries.
type closedCache struct {
	*Cache

	// evictionsAtClose is how many entries the cache had evicted when it was closed.
	evictionsAtClose int64

	// timer ends the wait for a Leave. It is nil until beginWait sets it. Caches.mu guards it.
	timer *time.Timer
}

func newClosedCache(c *Cache) *closedCache {
	closed := &closedCache{Cache: c}
	closed.evictionsAtClose = closed.evictionsSinceClose() // the total so far, as the field is still 0
	return closed
}

// evictionsSinceClose returns how many entries the cache's stores have evicted since it was closed.
func (c *closedCache) evictionsSinceClose() (n int64) {
	for _, s := range c.stores() {
		n += s.store.Stats().Evictions
	}
	// The total shrinks if a store for another type of values was dropped in the meantime.
	return max(n-c.evictionsAtClose, 0)
}

// numToHandOff returns how many entries a Leave would have to hand off.
func (c *closedCache) numToHandOff() (n int64) {
	for _, s := range c.stores() {
		n += int64(s.store.HeldLen())
	}
	return n
}

// keepForLeave makes a cache whose stores were just closed wait for a Leave. If waiting would be
// pointless, it drops the entries at once.
func (cs *Caches) keepForLeave(closed *closedCache) {
	hasPeers := cs.cluster.Rings().Load().Stage.IsMember() && len(cs.cluster.Peers().Others()) > 0
	if !hasPeers || // nobody could take the entries
		closed.numToHandOff() == 0 || // there is nothing to hand off
		!cs.beginWait(closed) { // the node has already left
		for _, c := range cs.takeClosed(func(c *closedCache) bool { return c == closed }) {
			cs.dropClosed(c, 0)
		}
		return
	}

	// Only one cache of each name may wait. Otherwise a program that creates and closes a cache in a
	// loop would use unbounded memory.
	cs.stopWaiting(func(c *closedCache) bool {
		return c != closed && c.timer != nil && c.cfg.Name == closed.cfg.Name
	})
}

// beginWait starts the timer of a closed cache. It returns false if the node has already left.
func (cs *Caches) beginWait(closed *closedCache) bool {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if cs.stopped {
		return false
	}
	closed.timer = time.AfterFunc(leaveGracePeriod, func() {
		// If a Leave is under way, let it finish. It drops the cache when it calls Stop.
		if !cs.cluster.Rings().Load().Stage.HasBegunToLeave() {
			cs.stopWaiting(func(c *closedCache) bool { return c == closed })
		}
	})
	return true
}

// stopWaiting drops the closed caches for which match returns true, and counts their entries as
// left behind.
func (cs *Caches) stopWaiting(match func(*closedCache) bool) {
	for _, closed := range cs.takeClosed(match) {
		// Entries that were removed or have expired are no loss, so free them before counting.
		for _, s := range closed.stores() {
			s.store.Sweep()
			s.store.RemoveExpired()
		}
		cs.dropClosed(closed, closed.numToHandOff())
	}
}

// takeClosed removes the caches for which match returns true from cs.closed, stops their timers,
// and returns them. The caller must pass each of them to dropClosed. match runs with cs.mu held.
func (cs *Caches) takeClosed(match func(*closedCache) bool) (taken []*closedCache) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.closed = slices.DeleteFunc(slices.Clone(cs.closed), func(c *closedCache) bool {
		if !match(c) {
			return false
		}
		taken = append(taken, c)
		if c.timer != nil {
			c.timer.Stop()
		}
		return true
	})
	return taken
}

// dropClosed frees the entries of a cache that takeClosed returned. numLost is how many of them
// count as left behind. The entries that were evicted after Close, to make room for other caches,
// are added to that number.
func (cs *Caches) dropClosed(closed *closedCache, numLost int64) {
	numLost += closed.evictionsSinceClose()
	closed.own.store.Close()
	closed.otherTypes.dropIf(func(*otherTypeStore) bool { return true })
	if numLost > 0 {
		cs.leftBehind.Add(numLost)
		cs.cluster.Logger().Info("peercache: dropped entries of a closed cache that had not been handed off to a peer",
			"cache", closed.cfg.Name, "left_behind", numLost,
			"fix", "to keep them, call Leave before Close")
	}
}
