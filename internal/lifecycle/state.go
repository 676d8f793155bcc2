package lifecycle

import "github.com/peercache/peercache/internal/wire"

// A State is all that decides what a process may do at one moment.
type State struct {
	Stage Stage

	// Fenced is set after a pause of the process, until it has asked its peers for the invalidations that it missed.
	// Meanwhile it trusts nothing that it stored before the pause.
	Fenced bool

	// InFirstSync is set in a new process while it asks its peers for the invalidations that came before it.
	InFirstSync bool

	// YieldsURL is set in a process that is no member while another process listens at its URL. If the two share a
	// socket, a connection that is meant for the other process can arrive at this one.
	YieldsURL bool
}

// A Request is a kind of request that peers send.
type Request uint8

// The kinds of requests whose answer depends on the State. A process that accepts a connection answers all other kinds,
// such as a request for its members or its report, in every state.
const (
	Hello      Request = iota // opens a connection
	Get                       // asks for values, which the process loads if it does not have them
	Peek                      // asks for entries in memory, and causes no load
	Set                       // brings the value of a Set to the key's owner
	Push                      // hands off entries, or sends replicas
	Invalidate                // brings invalidations, or asks for those that the peer has missed
)

// Refusal returns the status with which a process in this state refuses a request, or wire.Status_OK if it serves it.
//
//	            Active  Leaving   Joining    Draining   later stages     in any stage
//	Hello       serves  serves    serves     serves     DRAINING         YieldsURL: BUSY
//	Get, Peek   serves  serves    serves(1)  serves(1)  (2)              Fenced: BEHIND (3)
//	Set         serves  serves    NOT_OWNER  NOT_OWNER  (2)              Fenced, InFirstSync: BEHIND
//	Push        serves  DRAINING  BUSY       DRAINING   (2)              Fenced, InFirstSync: BEHIND
//	Invalidate  serves  serves    serves     serves     (2)              YieldsURL: BUSY
//
// (1) A process that is no member may have missed invalidations. It can still answer a member, because the request of a
// member names the invalidations that must have been applied. It answers NOT_OWNER to a peer that is no member either.
//
// (2) In the stages Stopping, Left and LeftLast the process has closed its connections and refuses every Hello, so no such
// request arrives. A request that was under way is answered as in the stage before: Draining for Left, otherwise Leaving.
//
// (3) A Get first waits a moment for the fence to go down.
//
// The words in capitals are statuses on the wire. DRAINING means "I am leaving or have left", and is not tied to the stage
// Draining.
//
// If both the stage and a condition of the last column refuse a request, BUSY for YieldsURL comes first, and BEHIND last.
//
// A request that the state allows may still be declined, by internal/engine/answer.go. A Get, Peek or Set gets BEHIND if this
// process lacks invalidations that the peer relies on. And a process loads a key for a Get, and stores it for a Set, only if the
// key is its own in the current ring or in one of the last minute, or if it is asked to stand in. Otherwise it answers NOT_OWNER.
func (s State) Refusal(req Request, peerIsMember bool) wire.Status {
	switch isRead := req == Get || req == Peek; {
	case (req == Hello || req == Invalidate) && s.YieldsURL:
		return wire.Status_BUSY
	case req == Hello && s.Stage.HasStoppedAnswering():
		return wire.Status_DRAINING
	case req == Hello || req == Invalidate:
		return wire.Status_OK
	case isRead && !s.Stage.ServesMemory() && !peerIsMember:
		return wire.Status_NOT_OWNER
	case req == Set && !s.Stage.ServesMemory():
		return wire.Status_NOT_OWNER // it would lose the value when it has joined or left
	case req == Push && s.Stage.HasBegunToLeave():
		return wire.Status_DRAINING // it would have to hand the entries off again
	case req == Push && s.Stage == Joining:
		return wire.Status_BUSY // it empties its caches when it becomes a member
	case s.Fenced, (req == Push || req == Set) && s.InFirstSync:
		return wire.Status_BEHIND // it cannot tell which entries are outdated, and may be about to drop all
	}
	return wire.Status_OK
}
