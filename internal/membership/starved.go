package membership

import (
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
)

// This file detects that this process is short of CPU time ("starved"), and then reduces the work
// that membership causes. In a large cluster of starved processes, that work can feed on itself:
//
//  1. Many processes join, and every member is busy with gossip, handshakes, and rebuilding the
//     ring that assigns keys to members.
//  2. A member answers a probe late, and is suspected. All members pass on the suspicion, and then
//     its refutation.
//  3. One suspicion per second keeps gossip at its full rate, which makes more answers late.
//     Eventually a live member is dropped.
//  4. All members build a ring without it, exchange member lists with it, build a ring with it, and
//     connect to it again.
//
// To break the cycle, a starved process gossips with fewer members per round (this file), brings
// back dropped members one at a time (rejoin.go), builds one ring for many joins (updater.go), and
// starts fewer handshakes ([clock.Staggered]). The timing of probes and suspicions does not change.
//
// A user may notice these effects:
//
//   - New processes enter the ring in batches up to 5 seconds apart, and Node.Peers lacks them until
//     then. Leaves, failures and restarts are not delayed.
//   - The process sends a third as many gossip packets, for up to a minute after the shortage. If
//     most processes do so, news takes about twice as long to reach all of them. A member that
//     pauses is dropped sooner, because its refutation spreads more slowly.
//   - A process that was dropped by mistake is contacted once in 4 seconds instead of four times a
//     second, so it may come back a few seconds later.
//
// Meanwhile, processes can disagree about a key's owner, but Removes still reach all members.

const (
	// fewMembers is the largest size of a small cluster. The members of a small cluster cause each
	// other so little work that they need not save any.
	fewMembers = 16

	// starvedGossipNodes replaces gossipNodes in a starved process, which then sends 10 packets per
	// second instead of 30. Each message is still sent the same number of times, so it is no more
	// likely to be lost. But it needs about a second to reach a hundred members, instead of half a
	// second.
	starvedGossipNodes = 1

	// starvedRejoinPause replaces rejoinPause in a starved process. An exchange of member lists ends
	// within this time, so the attempts to bring back dropped members do not overlap.
	starvedRejoinPause = 2 * streamTimeout

	// sampleTime is the duration of the timer whose lateness reveals starvation.
	//
	// It equals the period of a container's CPU limit, so the timer is set and due at the same point
	// of that period, and throttling alone rarely makes it late. That is harmless, because the timer
	// only has to detect a process whose goroutines queue for a processor.
	sampleTime = 100 * time.Millisecond

	// lateLimit is how late the timer may fire before the process counts as starved. Go lets a
	// goroutine keep a processor for 10 to 20 ms, so a program that merely keeps its processors busy
	// stays below the limit.
	lateLimit = 30 * time.Millisecond

	// starvedTime is how long a process counts as starved after a late timer. It spans many samples,
	// because most timers are on time even on an overloaded machine. It also outlasts the suspicions
	// that gossip raised during the shortage.
	starvedTime = 10 * time.Second
)

// mustSaveWork reports whether this process is a starved member of a large cluster. It is false
// while the process is leaving, because a leave has a deadline.
func (g *Gossip) mustSaveWork() bool {
	return g.members.staysInLargeCluster() && g.starvation.isStarved()
}

// staysInLargeCluster reports whether this process knows at least fewMembers others, and is not
// leaving. Members that failed recently count too, because a starved process may drop most of its
// peers.
func (l *memberList) staysInLargeCluster() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.mu.records) < fewMembers || l.mu.self.State == Leaving {
		return false
	}
	others := 0
	for _, p := range l.mu.records {
		if p.standing.isInMemberlist() || isWithin(p.failedAt, gossipToTheDead) {
			others++
		}
		if others == fewMembers {
			return true
		}
	}
	return false
}

// adjustPaceLocked sets the number of members that memberlist gossips with per round, according to
// mustSaveWork (TestStarvedProcessesGossipMoreSlowly).
//
// memberlist has no setter for that number, but version 0.7.0 reads it from the configuration in
// each round, while holding its lock. Only a callback that runs under the same lock may therefore
// call this method.
//
// NotifyAlive calls it for each message about a live member, and NotifyLeave only if the process is
// already slowed. Joins and refutations can thus slow a process down, but deaths cannot. After a
// shortage, the process returns to the full pace when it drops a member, or at the latest with the
// next exchange of member lists, which comes once a minute with 200 members.
func (g *Gossip) adjustPaceLocked() {
	switch mustSave := g.mustSaveWork(); {
	case mustSave == g.isSlowed:
	case mustSave:
		g.isSlowed, g.config.GossipNodes = true, starvedGossipNodes
	default:
		g.isSlowed, g.config.GossipNodes = false, gossipNodes
	}
}

// A starvation detects that this process is short of CPU time, by measuring how late a timer fires.
// The zero value is ready to use, and it is safe for concurrent use.
//
// Only isStarved starts the timer, so that it does not keep waking an idle process. The first call
// after a quiet period therefore returns false.
type starvation struct {
	due   atomic.Int64 // when the timer should fire, or clock.Past if it is not running
	until atomic.Int64 // the process counts as starved until this time
}

// isStarved reports whether the timer fired late within the last starvedTime, or is overdue now. It
// starts the timer if it is not running.
func (s *starvation) isStarved() bool {
	now := clock.Now()
	if due := s.due.Load(); due != clock.Past {
		s.noteLateness(time.Duration(now - due))
	} else if s.due.CompareAndSwap(clock.Past, clock.After(now, sampleTime)) {
		time.AfterFunc(sampleTime, func() { s.noteLateness(time.Duration(clock.Now() - s.due.Swap(clock.Past))) })
	}
	return now < s.until.Load()
}

// noteLateness marks the process as starved if the timer is more than lateLimit late.
func (s *starvation) noteLateness(late time.Duration) {
	if late > lateLimit {
		s.until.Store(clock.After(clock.Now(), starvedTime))
	}
}
