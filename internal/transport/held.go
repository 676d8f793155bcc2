package transport

import (
	"crypto/rand"
	"sync"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
	"github.com/peercache/peercache/internal/wire"
)

// maxHeld bounds the bytes of the values that are held for one peer, and also those in the backlog of one connection.
// Holding a value does not copy it, but keeps it in memory after its cache has dropped it. The limit has room for 32 of
// the largest values (arbitrary).
const maxHeld = 32 * wire.MaxValue

// heldValues keeps large values until the peer that asked for them fetches them. A peer does not know a value's size in
// advance, so it asks on the connection for small values. It gets Status_LARGE and a ticket, and asks again with that
// ticket on a connection for large values.
//
// Without a ticket, the session would have to look the key up again. The cache may have evicted the value by then, and
// would load it a second time (TestLargeValuesAreLoadedOnce). A held value is simply the delayed answer to the first
// request. So an invalidation need not drop it, just as it does not drop an answer that is on the network.
type heldValues struct {
	limit int // maxHeld, except in tests

	mu       sync.Mutex // guards the fields below
	byTicket map[string]heldValue
	bytes    map[uint64]int // by the boot ID of the peer
}

type heldValue struct {
	lateAnswer
	peer  uint64
	timer *time.Timer // drops it
}

// hold keeps an answer for a peer, for as long as the slowest link needs for all that the peer has to fetch. It returns
// the ticket, or "" if too much is held for the peer.
func (h *heldValues) hold(peer uint64, a Answer) (ticket string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	bytes := h.bytes[peer] + len(a.Value)
	if bytes > h.limit {
		return ""
	}
	if h.byTicket == nil {
		h.byTicket, h.bytes = make(map[string]heldValue), make(map[uint64]int)
	}
	ticket = rand.Text() // not a count: another process may answer the second request
	timer := time.AfterFunc(bodyTimeout+TransferTime(bytes), func() { h.take(ticket) })
	h.byTicket[ticket], h.bytes[peer] = heldValue{lateAnswer{a, clock.Now()}, peer, timer}, bytes
	return ticket
}

// redeem returns the answer to a request that has a ticket. It reports false if the session has to answer.
func (h *heldValues) redeem(req *wire.Request) (Answer, bool) {
	if ticket := req.GetGet().GetTicket(); len(ticket) > 0 {
		return h.take(wire.String(ticket))
	}
	return Answer{}, false
}

// take returns the answer of a ticket, once.
func (h *heldValues) take(ticket string) (Answer, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	v, ok := h.byTicket[ticket]
	if !ok {
		return Answer{}, false
	}
	v.timer.Stop()
	delete(h.byTicket, ticket)
	if h.bytes[v.peer] -= len(v.answer.Value); h.bytes[v.peer] == 0 {
		delete(h.bytes, v.peer)
	}
	return v.at(clock.Now()), true
}

// maxStaleWait is half of the second that an answer with KeepStale has for its way. The other half is for the network.
const maxStaleWait = 500 * time.Millisecond

// A lateAnswer is an answer that has to wait.
type lateAnswer struct {
	answer Answer
	since  int64
}

// at returns the answer with the TTL that is left at a time.
func (l lateAnswer) at(now int64) Answer {
	l.answer.TTL = max(l.answer.TTL-time.Duration(now-l.since), 0).Truncate(time.Millisecond)
	l.answer.KeepStale = l.answer.KeepStale && time.Duration(now-l.since) < maxStaleWait
	return l.answer
}
