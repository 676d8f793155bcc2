package membership

import (
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
)

// In a large cluster whose processes are short of CPU time, the work of gossip can feed itself:
//
//  1. Many processes join, and each member is busy with gossip, rings and handshakes.
//  2. A member answers a probe late, and is suspected. All members pass on the suspicion, and then its denial.
//  3. One suspicion a second keeps gossip at its full rate, which makes more answers late. A living member is dropped.
//  4. All members build a ring without it, exchange member lists with it, build a ring with it, and connect to it again.
//
// So a starved process does less. It gossips with fewer members in each round (this file), brings back dropped members one at a
// time (rejoin.go), builds one ring for many joins (updater.go), and begins fewer handshakes ([clock.Staggered]). Probes and
// suspicions keep their times.
//
// A user may notice this:
//
//   - New processes are taken in up to 5 seconds apart, and Node.Peers lacks them until then. Leaves, failures and restarts do not wait.
//   - The process sends a third of the packets of gossip, for up to a minute after the shortage. If most processes do so, news takes
//     about twice as long to reach all. A member that pauses is dropped sooner, because its answer spreads more slowly.
//   - A process that was dropped by mistake is contacted once in 4 seconds, not four times a second, and may come back a few seconds later.

const (
	// fewMembers is the size up to which a cluster is small. Its members cause each other so little work that they need not save any.
	fewMembers = 16

	// starvedGossipNodes replaces gossipNodes. Each message is still sent as often, so none is more likely to be lost. But it needs about
	// a second to reach a hundred members, not half a second. Of the 30 packets a second that a member sends, 10 remain.
	starvedGossipNodes = 1

	// starvedRejoinPause replaces rejoinPause. An exchange of member lists ends within that time.
	starvedRejoinPause = 2 * streamTimeout

	// sampleTime is how long the timer runs whose lateness is measured. It equals the period of a container's CPU limit, so a
	// timer is set and due in the same part of that period, and plain throttling rarely makes it late. That is harmless: the timer
	// has to find a process whose goroutines queue for a processor.
	sampleTime = 100 * time.Millisecond

	// lateLimit is how late that timer may run. Go lets a goroutine keep a processor for 10 to 20 ms, so a program that merely
	// keeps its processors busy stays below it.
	lateLimit = 30 * time.Millisecond

	// starvedTime is how long a process counts as starved after a late timer. It spans many samples, because even on an
	// overloaded machine most timers are on time. And it outlasts the suspicions that gossip has raised meanwhile.
	starvedTime = 10 * time.Second
)

// mustSaveWork reports whether this process is a starved member of a large cluster. One that leaves has a deadline, and saves nothing.
func (g *Gossip) mustSaveWork() bool {
	return g.members.staysInLargeCluster() && g.starvation.isStarved()
}

// staysInLargeCluster reports whether this process has many others, and is not leaving. Those that have failed a moment ago count too,
// because a starved process may drop most of its peers.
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

// adjustPaceLocked sets with how many members memberlist gossips in each round (TestStarvedProcessesGossipMoreSlowly).
//
// memberlist has no setter for that, but version 0.7.0 reads the field in each round, with its lock held. So only a callback that runs
// under the same lock may call this method. NotifyAlive does, for each message about a living member. So joins and denials can slow a
// process down, but deaths cannot. After the shortage, it returns to the full pace when it drops a member, or at the latest with the
// next exchange of member lists, which comes at least once a minute.
func (g *Gossip) adjustPaceLocked() {
	switch mustSave := g.mustSaveWork(); {
	case mustSave == g.isSlowed:
	case mustSave:
		g.isSlowed, g.config.GossipNodes = true, starvedGossipNodes
	default:
		g.isSlowed, g.config.GossipNodes = false, gossipNodes
	}
}

// A starvation tells whether this process is short of CPU time, by how late a timer runs. The zero value is ready, and safe for
// concurrent use.
//
// The timer runs only while isStarved is being called, so that it does not wake an idle process. The first answer after a quiet time
// is therefore false.
type starvation struct {
	due   atomic.Int64 // when the timer should run; clock.Past if it is not set
	until atomic.Int64 // until when the process counts as starved
}

// isStarved reports whether the timer has run late within starvedTime, or is late now.
func (s *starvation) isStarved() bool {
	now := clock.Now()
	if due := s.due.Load(); due != clock.Past {
		s.noteLateness(time.Duration(now - due))
	} else if s.due.CompareAndSwap(clock.Past, clock.After(now, sampleTime)) {
		time.AfterFunc(sampleTime, func() { s.noteLateness(time.Duration(clock.Now() - s.due.Swap(clock.Past))) })
	}
	return now < s.until.Load()
}

func (s *starvation) noteLateness(late time.Duration) {
	if late > lateLimit {
		s.until.Store(clock.After(clock.Now(), starvedTime))
	}
}
