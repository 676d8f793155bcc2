package invalidation

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/wire"
)

// Recipients are the peers that must acknowledge an invalidation.
type Recipients struct {
	Peers []string       // URLs of all other processes, whatever their state
	hash  uint64         // of the URLs of all processes, this one's too
	ended []*wire.Member // members that are left out, because they have ended
}

// newRecipients returns the recipients of a process that knows others.
func newRecipients(self string, others []string) *Recipients {
	r := &Recipients{Peers: others, hash: consistenthash.Seed(self)}
	for _, url := range others {
		r.hash += consistenthash.Seed(url)
	}
	return r
}

// With adds the peers that are not recipients yet.
func (r Recipients) With(others []string) Recipients {
	for _, peer := range others {
		if !slices.Contains(r.Peers, peer) {
			r.Peers = append(slices.Clip(r.Peers), peer)
			r.hash += consistenthash.Seed(peer) // in any order, as in newRecipients
		}
	}
	return r
}

const (
	// RecentTime is how long a process that has synced receives invalidations although gossip has
	// lost it. Such a process may have been paused. It serves from memory as soon as its sync has a
	// response, but gossip needs another tenth of a second to count it as a member again. It syncs
	// with some peer each second. RecentTime is no longer than gossip takes to detect a death. So a
	// process that dies just after a sync causes no more PartialErrors than any other death.
	RecentTime = 3 * time.Second

	// maxFormer is how many former members are remembered: more than a cluster is designed for
	// (arbitrary).
	maxFormer = 256
)

// recentMembers are the members and former members, and which of the latter have synced
// recently: they are alive though gossip has lost them. The zero value is ready.
type recentMembers struct {
	alive atomic.Pointer[[]aliveUntil] // former members; nil if there are none; replaced, never changed

	mu      sync.Mutex // guards the fields below
	version uint64     // changes of the members so far
	byURL   map[string]memberState
}

// A memberState is the state of a member or former member.
type memberState struct {
	version uint64 // of the members when it last was one
	until   int64  // until then it counts as alive, because it has synced
}

// An aliveUntil is a former member that receives invalidations until a time.
type aliveUntil struct {
	url   string
	until int64
}

// setMembers sets the other members. Call it before the recipients are replaced: a process
// that is in neither, even for a moment, would not receive an invalidation. dropped says that former
// members may still be alive, although they have not synced.
func (m *recentMembers) setMembers(others []string, dropped bool) {
	now := clock.Now()
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.byURL == nil {
		m.byURL = make(map[string]memberState)
	}
	m.version++
	for _, url := range others {
		s, known := m.byURL[url]
		if !known {
			s.until = now // it has not synced; 0 may lie ahead (see package clock)
		}
		s.version = m.version
		m.byURL[url] = s
	}
	for url, s := range m.byURL {
		if s.version == m.version-1 && dropped {
			s.until = clock.After(now, RecentTime)
			m.byURL[url] = s
		}
		if s.version == m.version-1 && s.until > now {
			m.keepLocked(aliveUntil{url, s.until}, now)
		}
	}
	for len(m.byURL) > len(others)+maxFormer {
		m.forgetLocked()
	}
}

// forgetLocked forgets the process that has been no member for the longest time.
func (m *recentMembers) forgetLocked() {
	first, version := "", m.version
	for url, s := range m.byURL {
		if s.version <= version {
			first, version = url, s.version
		}
	}
	delete(m.byURL, first)
}

// noteSync notes that a process has asked for invalidations that it missed, and reports
// whether it receives new ones from now on. A process that never was a member does not:
// otherwise a stranger could make this process send requests anywhere.
func (m *recentMembers) noteSync(url string) bool {
	now := clock.Now()
	m.mu.Lock()
	defer m.mu.Unlock()
	s, known := m.byURL[url]
	if !known {
		return false
	}
	s.until = clock.After(now, RecentTime)
	m.byURL[url] = s
	if s.version != m.version {
		m.keepLocked(aliveUntil{url, s.until}, now)
	}
	return true
}

// knows reports whether a process is or was a member.
func (m *recentMembers) knows(url string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	_, known := m.byURL[url]
	return known
}

// has reports whether a process is a member.
func (m *recentMembers) has(url string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	s, known := m.byURL[url]
	return known && s.version == m.version
}

// keepLocked adds a former member that is alive, and drops those whose time is over.
func (m *recentMembers) keepLocked(add aliveUntil, now int64) {
	next := []aliveUntil{add}
	if list := m.alive.Load(); list != nil {
		for _, old := range *list {
			if old.until > now && old.url != add.url {
				next = append(next, old)
			}
		}
	}
	m.alive.Store(&next)
}

// lostButAlive returns the URLs of processes that gossip has lost and that have synced
// recently. Some may be members again.
func (m *recentMembers) lostButAlive() (urls []string) {
	list := m.alive.Load()
	if list == nil { // nearly always
		return nil
	}
	now := clock.Now()
	for _, former := range *list {
		if former.until > now {
			urls = append(urls, former.url)
		}
	}
	if len(urls) == 0 {
		m.alive.CompareAndSwap(list, nil)
	}
	return urls
}
