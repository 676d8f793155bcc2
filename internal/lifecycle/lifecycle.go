// Package lifecycle says what a process may do at each point of its life in a cluster.
//
// A [Stage] is where the process stands between its start and its end. The node is the only code that changes the
// stage, by the table of [Stage.After], and it publishes the stage in the current ring. So a reader sees the stage and
// the owners of keys change together. A [State] adds the conditions that come and go within a stage, such as a fence
// after a pause. [State.Refusal] says what the process answers to each request of a peer.
//
//	stage       gets invalidations  own Gets                      own Sets and Removes
//	Standalone  needs none          use memory, load here         change only this process
//	Active      yes                 use memory, ask the owners    reach all members
//	Joining     not yet             always ask the owners         reach all members
//	Leaving     yes                 use memory, ask the owners    reach all members
//	Draining    no                  always ask the owners         reach all members
//	Stopping    needs none          use memory, load here         reach all members, if any
//	Left        no                  always ask the owners         reach all members
//	LeftLast    needs none          use memory for CopyTTL, load  change only this process
//
// The rule behind the table: a process serves its own callers from memory only if every Remove in the cluster reaches
// it.
//
// A process usually goes through Active (alone), Joining, Active, Leaving, Draining and Left. The last member of a cluster
// goes from Leaving through Stopping to LeftLast.
package lifecycle

// A Stage is where a process stands in its life in a cluster.
type Stage uint8

const (
	// Active is the stage of a member: it owns keys, and the other members send it their invalidations. A new node is
	// Active too, as the only member of its own ring.
	Active Stage = iota

	// Joining is the stage of a process that the members do not count on yet, so that they may send it no invalidations.
	// A process is also Joining while it yields its URL to another process, for example to its predecessor in a restart.
	Joining

	// Leaving is the stage of a member that hands off its entries because Leave was called. It still gets invalidations,
	// and answers requests for its former keys. With gossip it is in no ring any more, not even its own. With SetPeers
	// it owns its keys until the list drops it.
	Leaving

	// Draining is the stage of a leaving process that is no longer a member. It goes on answering peers that have not
	// heard of that yet, for 2 seconds at most after its leave is announced.
	Draining

	// Stopping is the stage of the last member from when it stops answering peers until its goroutines have ended. Its
	// ring and its caches still work as in Leaving, because gossip may yet report another process.
	Stopping

	// Left is the stage after Leave, if other members remain. The process answers no peer, but its caches still work:
	// they send every call to the members.
	Left

	// LeftLast is the stage after Leave if no other member remains. The caches continue alone. They keep values no longer
	// than CopyTTL, because another process may start a new cluster and change the origin.
	LeftLast

	// Standalone is the only stage of a cache without a node.
	Standalone
)

// String returns the name of the stage.
func (s Stage) String() string {
	return [...]string{"active", "joining", "leaving", "draining", "stopping", "left", "left last", "standalone"}[s]
}

// ServesMemory reports whether the process may answer its own callers from memory. If not, it misses invalidations, and
// owns no keys.
func (s Stage) ServesMemory() bool { return s != Joining && s != Draining && s != Left }

// IsMember reports whether the process is a member of a cluster: it gets invalidations, and may own keys.
func (s Stage) IsMember() bool { return s == Active || s == Leaving || s == Stopping }

// SharesCaches reports whether other processes may hold entries of this process's caches, so that a Set or Remove has
// to reach them.
func (s Stage) SharesCaches() bool { return s != LeftLast && s != Standalone }

// KeepsFullTTL reports whether the process may keep the values of its own keys for their whole TTL.
func (s Stage) KeepsFullTTL() bool { return s != LeftLast }

// HasBegunToLeave reports whether Leave was called.
func (s Stage) HasBegunToLeave() bool {
	return s == Leaving || s == Draining || s.HasStoppedAnswering()
}

// HasGivenUpKeys reports whether the process has begun to leave, and the other members own its keys for good.
func (s Stage) HasGivenUpKeys() bool { return s == Draining || s == Left }

// HasStoppedAnswering reports whether the process has stopped answering peers for good.
func (s Stage) HasStoppedAnswering() bool { return s == Stopping || s == Left || s == LeftLast }

// An Event is something that may move a process to another stage.
type Event uint8

const (
	// Excluded means that the members do not send this process their invalidations: it has only begun to join, another
	// process has its URL, or it has handed off its entries and announces its leave.
	Excluded Event = iota

	// Included means that the members count on this process.
	Included

	// LeaveCalled means that the program has called Leave.
	LeaveCalled

	// StoppedAnswering means that the process has stopped answering peers.
	StoppedAnswering

	// Finished means that gossip and all other goroutines that the process ran as a member have ended.
	Finished
)

// transitions has the stage that follows each stage and event. Any other event leaves a stage as it is.
var transitions = map[Stage]map[Event]Stage{
	Active:   {Excluded: Joining, LeaveCalled: Leaving},
	Joining:  {Included: Active, LeaveCalled: Draining},
	Leaving:  {Excluded: Draining, StoppedAnswering: Stopping},
	Draining: {StoppedAnswering: Left},
	Stopping: {Excluded: Left, Finished: LeftLast},
}

// After returns the stage that follows an event.
func (s Stage) After(e Event) Stage {
	if next, ok := transitions[s][e]; ok {
		return next
	}
	return s
}
