package node

import (
	"slices"
	"sync"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/membership"
	"github.com/peercache/peercache/internal/wire"
)

// maxFormerTokens is how many tokens of former members are remembered: more than a cluster is designed for
// (arbitrary).
const maxFormerTokens = 256

// A roster has the members that a node was last told of, whatever their state, and what it remembers of former ones.
type roster struct {
	mu      sync.Mutex            // guards the fields below
	members []membership.Member   // never changed, only replaced
	boots   map[string]uint64     // of the members, by URL; 0 if SetPeers named them; only replaced
	tokens  map[string]uint64     // of members and former members, by URL
	removed membership.Departures // nodes that SetPeers has removed
	silent  map[string]int64      // those that then neither answered nor refused, and when; until they are members again
}

func newRoster(self membership.Member) *roster {
	return &roster{tokens: map[string]uint64{self.URL: self.Token}} // others may name this node after it has left
}

// replace sets the members, and returns their boot IDs from before and now. static says that they come from
// SetPeers: gossip remembers departures itself.
func (r *roster) replace(members []membership.Member, static bool) (before, now map[string]uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now = make(map[string]uint64, len(members))
	for _, m := range members {
		now[m.URL], r.tokens[m.URL] = m.Boot, m.Token
		delete(r.removed, m.URL)
		delete(r.silent, m.URL)
	}
	for url := range r.tokens { // some former members still answer: those that leave, and those that are cut off
		if len(r.tokens) <= len(members)+maxFormerTokens {
			break
		}
		if _, stays := now[url]; !stays {
			delete(r.tokens, url) // any
		}
	}
	for url := range r.boots {
		if _, stays := now[url]; !stays && static {
			r.removed.Add(url, clock.Now())
		}
	}
	before, r.members, r.boots = r.boots, members, now
	return before, now
}

// list returns the members for the answer to a wire.Members.
func (r *roster) list() (all []*wire.Member) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, m := range r.members {
		all = append(all, &wire.Member{Url: m.URL, Zone: m.Zone, Weight: uint32(m.Weight), Boot: m.Boot, Token: m.Token, State: wire.State(m.State)})
	}
	return all
}

// alive reports whether the process with this boot ID is a member.
func (r *roster) alive(boot uint64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.ContainsFunc(r.members, func(m membership.Member) bool { return m.Boot == boot })
}

func (r *roster) boot(url string) uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.boots[url]
}

func (r *roster) token(url string) uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.tokens[url]
}

func (r *roster) removedAt(url string) (at int64, removed bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	at, removed = r.removed[url]
	return at, removed
}

// noteSilent notes that a node which SetPeers has removed neither answers nor refuses a connection.
func (r *roster) noteSilent(url string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, member := r.boots[url]; member {
		return
	}
	if r.silent == nil || len(r.silent) >= maxFormerTokens {
		r.silent = make(map[string]int64)
	}
	r.silent[url] = clock.Now()
}

// silentSince returns how many of these nodes were noted since a time.
func (r *roster) silentSince(since int64) (n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, at := range r.silent {
		if at >= since {
			n++
		}
	}
	return n
}
