package invalidation

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/peercache/peercache/internal/address"
	"github.com/peercache/peercache/internal/clock"
)

// maxReferred is how many processes one call sends invalidations to because peers have named
// them, and how many queues there may be for such processes: each is sent requests
// (arbitrary: five times as many as a cluster is designed for).
const maxReferred = 1000

// acks counts the acknowledgements of a Set, Remove or Clear.
//
// All members that the caller knew when the call began must acknowledge. Each returns the
// members that it knows itself. Those that the caller did not know are sent the invalidations
// and waited for too. So a process that has just joined receives them from a caller that has
// not heard of it.
//
// If the caller is a non-member, known holds the members that it knew last. A non-member waits for the members that
// acknowledgements name, and for the acknowledgement of at least one member: without any, it does not know who the
// members are. If no further acknowledgement can come, the call ends. The call fails if a process that has left has not
// acknowledged, because the last member to leave keeps its entries.
type acks struct {
	self      string               // the URL of the caller, "" if another process may have it by now
	nonMember bool                 // the caller is joining or has left
	expected  int                  // acknowledgements of each peer: one for each invalidation
	send      func(peers []string) // sends the invalidations; does not block
	done      chan struct{}        // closed when all have acknowledged, or none can

	mu      sync.Mutex // guards the fields below
	hash    uint64     // of the members that the caller knew; 0 once one of them is released
	waiting map[string]*pendingAck
	known   []string            // peers that the caller knew
	sentTo  map[string]struct{} // these and all that peers have named; nil before a peer named others
	some    bool                // a process that is a member has acknowledged everything
	ended   bool
}

// A pendingAck is the state of a peer that is waited for.
type pendingAck struct {
	left     int   // invalidations that it has not acknowledged
	named    bool  // it is a member: the caller is one and knows it, or an acknowledgement names it
	referred bool  // the caller did not know it
	since    int64 // when the invalidations were sent to it
	gone     bool  // it has left since
	err      error // of the last attempt, nil before that ended
}

// newAcks returns the acknowledgements of a number of invalidations that the known peers are
// sent. The caller sets send.
func newAcks(self string, nonMember bool, known Recipients, invalidations int) *acks {
	a := &acks{self: self, nonMember: nonMember, hash: known.hash, expected: invalidations, known: known.Peers, done: make(chan struct{})}
	a.waiting = make(map[string]*pendingAck, len(known.Peers))
	all, now := make([]pendingAck, len(known.Peers)), clock.Now()
	for i, peer := range known.Peers {
		all[i] = pendingAck{left: invalidations, named: !nonMember, since: now}
		a.waiting[peer] = &all[i]
	}
	a.endLocked()
	return a
}

// endLocked ends the wait if all members have acknowledged, or if no acknowledgement can come.
func (a *acks) endLocked() {
	if a.ended {
		return
	}
	for _, pending := range a.waiting {
		if !pending.gone && (pending.named || !a.some) {
			return
		}
	}
	a.ended = true
	close(a.done)
}

// acknowledge notes that a peer has applied one of the invalidations, and the members that it knows.
func (a *acks) acknowledge(peer string, members Recipients) {
	a.mu.Lock()
	pending := a.waiting[peer]
	if pending == nil {
		a.mu.Unlock()
		return
	}
	var referred []string
	if members.hash != a.hash || a.nonMember {
		referred = a.referredLocked(members.Peers)
	}
	if pending.left--; pending.left == 0 {
		a.some = a.some || slices.Contains(members.Peers, peer) // a non-member does not name itself
		delete(a.waiting, peer)
	}
	a.endLocked()
	a.mu.Unlock()
	if len(referred) > 0 {
		a.send(referred)
	}
}

// depart notes that a peer has left, as it or gossip says.
func (a *acks) depart(peer string, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	pending := a.waiting[peer]
	switch {
	case pending == nil:
		return
	case a.nonMember:
		pending.gone, pending.err = true, err // the error counts if no member acknowledges
	default:
		delete(a.waiting, peer)
	}
	a.endLocked()
}

// release stops waiting for a peer that has ended, or that the cluster has dropped. If a later acknowledgement names
// its URL, the call sends the invalidations there again: a successor may have synced with that member before the
// member had them.
func (a *acks) release(peer string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.listSentLocked()
	delete(a.sentTo, peer)
	delete(a.waiting, peer)
	a.hash = 0
	a.endLocked()
}

// An awaited is a peer that has not acknowledged.
type awaited struct {
	peer     string
	referred bool  // the caller did not know it
	since    int64 // when the invalidations were sent to it
}

// waitingFor returns the peers that have not acknowledged.
func (a *acks) waitingFor() (all []awaited) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for peer, pending := range a.waiting {
		all = append(all, awaited{peer, pending.referred, pending.since})
	}
	return all
}

// listSentLocked makes sentTo, which most calls never need.
func (a *acks) listSentLocked() {
	if a.sentTo != nil {
		return
	}
	a.sentTo = map[string]struct{}{a.self: {}}
	for _, peer := range a.known {
		a.sentTo[peer] = struct{}{}
	}
}

// referredLocked returns those of a peer's members that are not sent the invalidations yet,
// and waits for them from now on.
func (a *acks) referredLocked(members []string) (referred []string) {
	a.listSentLocked()
	for _, peer := range members {
		if pending := a.waiting[peer]; pending != nil {
			pending.named = true
		}
		if _, sent := a.sentTo[peer]; sent || len(a.sentTo) > len(a.known)+maxReferred {
			continue
		}
		a.sentTo[peer] = struct{}{}
		if !address.IsNormal(peer) {
			continue // no member has such a URL
		}
		a.waiting[peer] = &pendingAck{left: a.expected, named: true, referred: true, since: clock.Now()}
		referred = append(referred, peer)
	}
	return referred
}

// fail notes that an attempt to reach a peer has failed. More attempts follow.
func (a *acks) fail(peer string, err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if pending := a.waiting[peer]; pending != nil {
		pending.err = err
	}
}

// result returns nil or an [*UnacknowledgedError]. In it, silent is the error of the peers for
// which no attempt has failed yet.
func (a *acks) result(silent error) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.ended && (a.some || len(a.waiting) == 0) {
		return nil
	}
	errs := make(map[string]error, len(a.waiting))
	for peer, pending := range a.waiting {
		if a.some && (pending.gone || !pending.named) {
			continue
		}
		errs[peer] = silent
		if pending.err != nil {
			errs[peer] = pending.err
		}
	}
	return &UnacknowledgedError{Peers: errs}
}

// An UnacknowledgedError has the peers that did not acknowledge invalidations in time.
type UnacknowledgedError struct {
	Peers map[string]error // by URL, never empty, no error nil
}

func (e *UnacknowledgedError) Error() string {
	return "peercache: not acknowledged by " + strings.Join(slices.Sorted(maps.Keys(e.Peers)), ", ")
}
