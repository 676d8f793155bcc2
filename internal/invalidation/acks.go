package invalidation

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/peercache/peercache/internal/base/address"
	"github.com/peercache/peercache/internal/base/clock"
)

// maxReferred bounds the peers that this process does not know itself, and sends invalidations to only
// because acknowledgements name them. It applies both to the peers of one call and to the number of queues,
// so that a faulty peer cannot cause unbounded requests (arbitrary: five times as many as a cluster is
// designed for).
const maxReferred = 1000

// acks counts the acknowledgements of a Set, Remove or Clear.
//
// All members that the caller knew when the call began must acknowledge. Each returns the
// members that it knows itself. Those that the caller did not know are sent the invalidations
// and waited for too. So a process that has just joined receives them from a caller that has
// not heard of it.
//
// A caller that is joining or has left (a non-member) may have an outdated list in known. So it waits for an
// acknowledgement from at least one member, and then for the members that the acknowledgements name. If all
// peers that it waits for have left and no member has acknowledged, the call ends with an error. It must not
// succeed, because the last member to leave keeps its entries, and may still serve the old value.
type acks struct {
	self      string               // the URL of the caller, "" if another process may have it by now
	nonMember bool                 // the caller is joining or has left
	expected  int                  // acknowledgements of each peer: one for each invalidation
	send      func(peers []string) // sends the invalidations; does not block
	done      chan struct{}        // closed when all have acknowledged, or none can
	ended     atomic.Bool          // done is closed; the call may return nil before the peers that it has passed over acknowledge

	mu      sync.Mutex // guards the fields below
	hash    uint64     // of the members that the caller knew; 0 once one of them is released
	waiting map[string]*pendingAck
	known   []string            // peers that the caller knew
	sentTo  map[string]struct{} // these and all that peers have named; nil before a peer named others
	some    bool                // a process that is a member has acknowledged everything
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

// newAcks returns the acks of a call that sends the given number of invalidations to each known peer. The
// caller must set the field send.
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
	for _, pending := range a.waiting {
		if !pending.gone && (pending.named || !a.some) {
			return
		}
	}
	if !a.ended.Swap(true) {
		close(a.done)
	}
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

// acknowledgeRelayed notes that the relay has got the acknowledgements of some peers for the call's only invalidation, and the
// members that these have named. It returns the peers to which the call has to send the invalidation itself.
func (a *acks) acknowledgeRelayed(acknowledged, named []string) (rest []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(named) > 0 {
		a.referredLocked(named)
	}
	for _, peer := range acknowledged {
		a.some = a.some || a.waiting[peer] != nil
		delete(a.waiting, peer)
	}
	a.endLocked()
	return slices.Collect(maps.Keys(a.waiting))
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

// release stops waiting for a peer that has ended, or that the cluster has dropped. If another member's
// acknowledgement later names the peer's URL, the call sends the invalidations there again. A new process at
// that URL may have synced with that member before the invalidations arrived there.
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

// referredLocked takes the members that an acknowledgement names, and returns those to which the call has not
// sent its invalidations yet. The call waits for them from now on.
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

// hasReachedMember reports whether a member has acknowledged.
func (a *acks) hasReachedMember() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.some
}

// result returns nil or an [*UnacknowledgedError]. In it, silent is the error of the peers for
// which no attempt has failed yet.
func (a *acks) result(silent error) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.ended.Load() && (a.some || len(a.waiting) == 0) {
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
