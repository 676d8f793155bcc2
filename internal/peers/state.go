// Package peers is a node's one table of who is, was or may be a peer. It has a [Record] for each process, which is a URL
// and a boot ID, and each record has a [State]. The package does no I/O, and calls no other part of the node.
//
//	gossip, SetPeers, hellos, probes  ──report──►  Table  ──View──►  ring, invalidations, handoff, guests, Verify, log, status page
//
// This file has the states, what each of them means to the readers, and the events that lead from one to the next. table.go
// takes the reports, and view.go answers the readers' questions.
//
// # What happens to a peer
//
// The members come from one of two kinds of [Source]. With gossip:
//
//	it is killed      Active, Dead, Ended. Its ports refuse and it answers no ping, which takes a fifth of a second
//	                  to find out. From then on no Remove waits for it, Gets ask the next owner, and the copies of
//	                  its entries are rescued. It stays in the ring until gossip drops it some seconds later. If its
//	                  address goes with it, nothing refuses, and it looks as if it hung.
//	it hangs,         Active, Lost. Removes wait for it, and fail after 2 seconds, until gossip drops it. Then it
//	or is cut off     leaves the ring. It may be alive, so nothing is rescued, and what is queued for it stays queued.
//	it leaves         Active, Leaving, Left. It owns no keys from Leaving on, and no Remove waits for it from Left on.
//	it restarts       The new process gets a record of its own, by its boot ID, and is sent the entries that it
//	at its URL        should hold. The old record becomes Replaced, unless it is Left.
//
// With a list, nothing proves that a process has ended, and a process cannot say that it leaves:
//
//	it is killed      It stays Active, and Removes fail, until it is taken off the list. Then it is Unlisted. The
//	                  first connection that it refuses starts the rescue of its entries.
//	it hangs,         The same without a rescue, and it goes on from Unlisted to Silent.
//	or is cut off
//	it leaves         It stays Active until it is taken off the list, and then it is Unlisted. Meanwhile it
//	                  answers each Remove that it has left, so that none fails.
//	it restarts       The first hello of the new process has another boot ID. The rest is as with gossip.
//	at its URL
//
// # Another source of members
//
// A source that knows only URLs, such as DNS or a registry, calls peercache.Node.SetPeers, as the modules below discovery do.
// A source inside the library implements the interface source in internal/node/source.go, and reports to the [Table].
package peers

// A State is what this process knows of another one.
//
//	           is a    is in     a Remove       counts as   counts as   counts as
//	           member  the ring  waits for it   departed    lost        failed
//	Candidate  no      no        (4)            no          no          no
//	Joining    yes     no        yes            no          (3)         no
//	Active     yes     yes       yes            no          (3)         no
//	Leaving    yes     no        yes            no          (3)         no
//	Dead       (1)     (1)       no             no          no          no
//	Lost       no      no        (2)            no          yes         yes
//	Ended      no      no        no             no          no          yes
//	Left       no      no        no             yes         no          no
//	Unlisted   no      no        (2)            yes         no          no
//	Silent     no      no        (2)            yes         yes         no
//	Replaced   no      no        (2)            no          no          no
//
// (1) As before the proof. Each process finds the proof at another time, and all rings should agree.
//
// (2) Only for [RecentTime] after it has synced with this process, or was taken off the list: it may still be serving.
// Also for the moment between its drop by gossip and the next ring.
//
// (3) If this process has no contact with any peer.
//
// (4) Only with a list, which may name it a little later here than there: as (2), in its first 10 seconds.
//
// What is queued for a departed process is dropped when its URL refuses a connection. A process that has lost two or more
// peers, and has no other, is cut off. A failed process is shown on the status page. While one was lost or has failed
// lately, VerifyEvery blames no missing Remove, because the Remove may have been made behind a partition.
type State uint8

const (
	// Candidate is a process that may become a member. Gossip has heard of it and has not met it yet, or another process
	// answers at its URL. With a list, it has said hello before the list named it.
	Candidate State = iota

	// Joining is a member that gets invalidations, and owns no keys yet.
	Joining

	// Active is a member that owns keys.
	Active

	// Leaving is a member that hands off its entries, and owns no keys any more.
	Leaving

	// Dead is a process that gossip still names, although it is proven to have ended.
	Dead

	// Lost is a former member that gossip has dropped. It may be alive behind a partition.
	Lost

	// Ended is a former member that is proven to have ended, and that gossip has dropped.
	Ended

	// Left is a former member that has said that it leaves.
	Left

	// Unlisted is a former member that was taken off the list. It has probably left, but a registry also drops a process
	// that goes on serving.
	Unlisted

	// Silent is an Unlisted process that neither answers nor refuses a connection. It may be alive behind a partition.
	Silent

	// Replaced is a former member whose URL or gossip address another process has now.
	Replaced

	// asNamed stands in the transitions for the state in which the source has last named the process: Candidate, Joining,
	// Active or Leaving.
	asNamed
)

// String returns the name of the state.
func (s State) String() string {
	return [...]string{"candidate", "joining", "active", "leaving", "dead", "lost", "ended", "left", "unlisted", "silent", "replaced"}[s]
}

// isNamed reports whether the source still names a process in this state, or may do so soon.
func (s State) isNamed() bool { return s <= Dead }

func (s State) isEnded() bool    { return s == Dead || s == Ended }
func (s State) isDeparted() bool { return s == Left || s == Unlisted || s == Silent }
func (s State) isLost() bool     { return s == Lost || s == Silent }
func (s State) isFailed() bool   { return s == Lost || s == Ended }

func (s State) mayServeAsNonMember() bool {
	return s == Candidate || s == Lost || s == Unlisted || s == Silent || s == Replaced
}

// An Event is news about a process.
type Event uint8

const (
	// named means that the source names the process as a member, and heardOf that it names it as a Candidate. They are
	// reported by [Table.Name] and [Table.SetMembers].
	named Event = iota
	heardOf

	// Dropped means that gossip no longer names the process.
	Dropped

	// takenOffList means that the list no longer names the process.
	takenOffList

	// SaidGoodbye means that the process has said that it leaves, and is no member any more.
	SaidGoodbye

	// Superseded means that another process has the URL or the gossip address of the process.
	Superseded

	// provenDead means that the URL and the gossip port of the process refuse connections, and that it answers no ping. It
	// is reported by [Table.ReportEnd].
	provenDead

	// Answered means that the process has shown that it is alive. A firewall that rejects everything looks like a death.
	Answered

	// Unanswered means that a former member has neither answered a request nor refused the connection.
	Unanswered
)

// transitions has the state that follows each state and event. Any other event leaves a state as it is. A candidate that
// is dropped is forgotten, unless it has said goodbye.
var transitions = map[State]map[Event]State{
	Candidate: {named: asNamed, provenDead: Dead, Dropped: Lost, SaidGoodbye: Left, Superseded: Replaced},
	Joining:   {named: asNamed, heardOf: Candidate, provenDead: Dead, Dropped: Lost, SaidGoodbye: Left, Superseded: Replaced},
	Active:    {named: asNamed, heardOf: Candidate, provenDead: Dead, Dropped: Lost, SaidGoodbye: Left, Superseded: Replaced, takenOffList: Unlisted},
	Leaving:   {named: asNamed, heardOf: Candidate, provenDead: Dead, Dropped: Left, SaidGoodbye: Left, Superseded: Replaced},
	Dead:      {Answered: asNamed, Dropped: Ended, SaidGoodbye: Left, Superseded: Replaced},
	Lost:      {named: asNamed, provenDead: Ended, SaidGoodbye: Left, Superseded: Replaced},
	Ended:     {named: Dead, Answered: Lost, SaidGoodbye: Left, Superseded: Replaced},
	Left:      {named: asNamed},
	Unlisted:  {named: asNamed, Unanswered: Silent},
	Silent:    {named: asNamed, Superseded: Replaced},
	Replaced:  {named: asNamed, heardOf: Candidate, SaidGoodbye: Left},
}

// A Source is a way in which a node learns its members.
type Source uint8

const (
	// Gossip names each process with its boot ID and its state, and finds out by itself whether it is alive.
	Gossip Source = iota

	// List names only URLs, all of them as Active. It may name a dead process for as long as it likes, and drop a live one.
	List
)
