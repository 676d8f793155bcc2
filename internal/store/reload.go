package store

import (
	"math/rand/v2"
	"time"

	"github.com/peercache/peercache/internal/clock"
)

// The pause between failed loads that are to replace a stale entry.
const (
	firstReloadPause   = 100 * time.Millisecond
	longestReloadPause = 5 * time.Second
)

// RefreshAhead notes a request for a fresh entry that [Entry.WantsReload]. At the second such request it returns a new
// load, which the caller has to run. Otherwise it returns nil. So a key that is rarely requested just expires.
func (s *Store) RefreshAhead(key string, at int64) *Call {
	sh, hash := s.shards.locate(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	isSecond := false
	kept := s.update(key, at, func(e *Entry) {
		due := e.WantsReload(at) && e.reloadAt < e.expiresAt // another entry may have replaced the caller's
		if isSecond = due && e.wasRequested; isSecond {
			e.reloadAt = e.expiresAt // there is only one attempt
		}
		e.wasRequested = due
	})
	if !kept || !isSecond || s.IsClosed() || sh.calls.find(Load.table(), hash, key) != nil {
		return nil
	}
	c := s.newCallLocked(sh, Load.table(), hash, key)
	c.isOwn, c.refreshesAhead, c.replacesEntry = true, true, true
	c.inBackground.Store(true)
	sh.calls.addJoinable(c)
	return c
}

// ReloadEarly returns a new call that replaces the entry of a key, if that entry is fresh, and is due to be loaded again before a
// time: valuesBefore, or notFoundBefore for "not found". The caller has to run the call. Otherwise it returns nil.
//
// A fetch is only for a Copy, and a load for any other entry.
func (s *Store) ReloadEarly(key string, source Source, valuesBefore, notFoundBefore int64) *Call {
	isDue := func() bool {
		e, ok := s.lookFresh(key)
		dueAt, before := min(e.reloadAt, e.expiresAt), valuesBefore
		if e.role == Copy {
			dueAt = e.expiresAt
		}
		if e.kind == NotFound {
			before = notFoundBefore
		}
		// A provisional entry would only be replaced by another that expires at the same time.
		return ok && dueAt < before && (e.role == Copy) == (source == Fetch) && !s.changes.isWithinLag(key)
	}
	if !isDue() { // as for most keys, which so take no lock
		return nil
	}
	sh, hash := s.shards.locate(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if s.IsClosed() || sh.calls.find(source.table(), hash, key) != nil || !isDue() {
		return nil
	}
	c := s.newCallLocked(sh, source.table(), hash, key)
	c.isOwn, c.refreshesAhead, c.replacesEntry, c.reusable = source == Load, true, true, false
	c.inBackground.Store(true)
	sh.calls.addJoinable(c)
	return c
}

// PostponeReload delays the next load that is to replace the stale entry of a key. The pause doubles with each call,
// less up to a fifth at random, so that loads that failed together are not repeated together. An entry that is still
// fresh is then not reloaded before it is stale.
func (s *Store) PostponeReload(key string) {
	at := clock.Now()
	s.update(key, at, func(e *Entry) {
		if !e.canBeStale() {
			return
		}
		pause := min(firstReloadPause<<e.failedReloads, longestReloadPause)
		e.failedReloads = min(e.failedReloads+1, maxFailedReloads)
		e.reloadAt = max(clock.After(at, pause-rand.N(pause/5)), e.expiresAt)
	})
}
