package postgres

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/peercache/peercache"
)

// A Follower is alone if its removals reach no other process. With gossip, its caches then know only one owner. With a
// list of peers, a process that is cut off keeps its ring, and none of the other owners acknowledges.

// A silence is a time in which no peer has acknowledged a removal.
type silence struct {
	since time.Time
	self  string // the only owner that has not failed; "" if this process owns none of the sampled keys
}

// isAlone reports whether the Follower's removals reach only its own process, and returns that process's URL.
func (f *Follower) isAlone() (self string, alone bool) {
	if owners, _ := f.owners(); len(owners) == 1 {
		return owners[0], true
	}
	if s := f.silence.Load(); s != nil && time.Since(s.since) >= f.quiet/2 { // about as long as gossip takes to drop its peers
		return s.self, true
	}
	return "", false
}

// owners returns the distinct owners of the sampled keys, in the cache that has the most, and that cache. It returns none
// if no cache tells its owners.
func (f *Follower) owners() (most []string, in Cache) {
	for _, c := range f.caches {
		if remote, ok := c.(interface{ HasClient() bool }); ok && remote.HasClient() {
			continue // it knows no owner, but its removals reach the cluster
		}
		urls := sampleOwners(c)
		slices.Sort(urls)
		urls = slices.Compact(urls)
		if len(urls) > len(most) || len(urls) == 1 && slices.Equal(most, []string{""}) { // a cache without a node has no URL
			most, in = urls, c
		}
	}
	return most, in
}

// probeOwners removes probeKey, to learn which owners acknowledge now.
func (f *Follower) probeOwners(ctx context.Context) error {
	_, c := f.owners()
	if c == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	return f.callCache(ctx, func(ctx context.Context) error { return c.Remove(ctx, probeKey) })
}

// reached returns the owners that the error of a removal does not name.
func reached(owners []string, err error) []string {
	partial, ok := errors.AsType[*peercache.PartialError](err)
	return slices.DeleteFunc(slices.Clone(owners), func(url string) bool { return ok && partial.Peers[url] != nil })
}

// noteReach begins or ends a silence, by the result of a batch or a probe.
func (f *Follower) noteReach(err error) {
	if !isPartial(err) {
		f.silence.Store(nil)
		return
	}
	owners, _ := f.owners()
	rest := reached(owners, err)
	if len(rest) > 1 || len(rest) == len(owners) {
		f.silence.Store(nil)
		return
	}
	s := &silence{since: time.Now()}
	if len(rest) == 1 {
		s.self = rest[0]
	}
	f.silence.CompareAndSwap(nil, s)
}
