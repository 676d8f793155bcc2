package membership

import "time"

// In a large cluster whose processes are short of CPU time, the work of gossip can feed itself:
//
//  1. Many processes join, and each member is busy with gossip, rings and handshakes.
//  2. A member answers a probe late, and is suspected. All members pass on the suspicion, and then its denial.
//  3. That gossip makes more answers late. A denial comes too late, and a living member is dropped.
//  4. All members build a ring without it, exchange member lists with it, build a ring with it, and connect to it again.
//
// So a starved process does less. It gossips with fewer members in each round, and gives a suspect longer to deny (this file). It builds
// one ring for many joins (updater.go), brings back dropped members one at a time (rejoin.go), and makes few handshakes at a time (package
// transport). A dead member is dropped as soon as the suspicion of any one member has lasted its time. So that takes longer only if all are starved.

const (
	// A cluster of up to fewMembers never slows down. Its members cause each other little work, and tests with real sockets often run on
	// an overloaded machine.
	fewMembers = 16

	// starvedGossipNodes replaces gossipNodes. Each message is still sent as often, so none is more likely to be lost, but it spreads
	// more slowly. Of the 30 packets a second that a member sends and receives at most, 10 remain.
	starvedGossipNodes = 1

	// starvedSuspicionMult replaces suspicionMult, and is also the limit: 16 s with a hundred members. A suspicion and its denial
	// spread three times as slowly, and each member on the way is late.
	starvedSuspicionMult = 4 * suspicionMult

	// starvedRejoinPause replaces rejoinPause. An exchange of member lists ends within that time.
	starvedRejoinPause = 2 * streamTimeout

	// After a ring, a starved process rests restFactor times as long as that took, so that rings get a tenth of its time. maxRest is
	// well below the minute for which the previous owner of a key still answers for it (ring.Grace).
	restFactor = 10
	maxRest    = 5 * time.Second
)

// isStarved reports whether this process is short of CPU time, and a member of a large cluster.
func (g *Gossip) isStarved() bool {
	return g.starvation.IsStarved() && len(g.members.table.View().Members()) > fewMembers
}

// adjustPaceLocked sets with how many members memberlist gossips in each round, and how long a new suspicion lasts
// (TestStarvedProcessesGossipMoreSlowly, TestSilentMemberIsDroppedLaterOnlyIfAllAreStarved).
//
// memberlist has no setters for that, but version 0.7.0 reads the fields at each use, with its lock held. So only a callback that runs
// under the same lock may call this method. NotifyAlive does, for each message about a living member. A process that is no longer starved
// therefore returns to the full pace with the next exchange of member lists at the latest, within a minute.
func (g *Gossip) adjustPaceLocked() {
	if g.isStarved() {
		g.config.GossipNodes = starvedGossipNodes
		g.config.SuspicionMult, g.config.SuspicionMaxTimeoutMult = starvedSuspicionMult, 1
		return
	}
	g.config.GossipNodes = gossipNodes
	g.config.SuspicionMult, g.config.SuspicionMaxTimeoutMult = suspicionMult, suspicionMaxMult
}
