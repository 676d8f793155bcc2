package transport

import (
	"crypto/rand"
	"sync"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
	"github.com/peercache/peercache/internal/wire"
)

// This file keeps large values until the peer that asked for them comes back to fetch them.
//
// Large values travel on separate connections, so that they do not delay small ones. But a peer
// does not know a value's size in advance, so it asks on the connection for small values. If the
// value turns out to be large, this process holds it, and answers with Status_LARGE and a "ticket",
// a random string that identifies the held value. The peer then repeats its request with that
// ticket on a connection for large values (see large.go).
//
// Without a ticket, the second request would have to look the key up again. The cache may have
// evicted the value by then, and would load it a second time (TestLargeValuesAreLoadedOnce).
//
// A held value is simply the delayed answer to the first request. So an invalidation need not drop
// it, just as it does not drop an answer that is already on the network.

// maxHeld limits the total size of the values that are held for one peer. The same limit applies to
// the backlog of each connection. Holding a value does not copy it, but keeps it in memory even
// after its cache has dropped it. The limit allows 32 values of the largest size (arbitrary).
//
// So up to 512 MiB can wait for each connection, plus 512 MiB of large values for each peer. Beyond
// that, the values may have to be loaded again, or the peer's Gets fail with ErrOverloaded.
const maxHeld = 32 * wire.MaxValue

// heldValues stores the held values of all peers. It is safe for concurrent use.
type heldValues struct {
	limit int // maxHeld, except in tests

	mu       sync.Mutex // guards the fields below
	byTicket map[string]heldValue
	bytes    map[uint64]int // the total size of the values held for each peer, by its boot ID
}

type heldValue struct {
	lateAnswer
	peer  uint64      // the boot ID of the process that asked for the value
	timer *time.Timer // drops the value if the peer does not fetch it in time
}

// hold stores an answer for the peer with the given boot ID, and returns its ticket. It returns ""
// and stores nothing if the peer's held values would exceed the limit.
//
// The answer expires after bodyTimeout, plus the time that the slowest supported link needs for
// everything that the peer has yet to fetch. If the peer dies, its values therefore stay in memory
// for up to a minute.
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
	// A counter would not do. The second request may reach another process, which could have issued
	// the same number for a different value.
	ticket = rand.Text()
	timer := time.AfterFunc(bodyTimeout+TransferTime(bytes), func() { h.take(ticket) })
	h.byTicket[ticket], h.bytes[peer] = heldValue{lateAnswer{a, clock.Now()}, peer, timer}, bytes
	return ticket
}

// redeem removes and returns the held answer that req asks for. It reports false if req has no
// ticket, or an unknown or expired one. The request must then be served like any other.
func (h *heldValues) redeem(req *wire.Request) (Answer, bool) {
	if ticket := req.GetGet().GetTicket(); len(ticket) > 0 {
		return h.take(wire.String(ticket))
	}
	return Answer{}, false
}

// take removes and returns the answer that is held under ticket. It reports false if there is none.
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
	return v.asOf(clock.Now()), true
}

// maxStaleWait is how long an answer may wait in this process and still have KeepStale set. That
// flag lets the peer keep a stale value briefly, and assumes that the answer arrives within one
// second. Half of that second may be spent here, and the other half on the network.
const maxStaleWait = 500 * time.Millisecond

// A lateAnswer is an answer that cannot be sent at once, because it is held or in a backlog.
type lateAnswer struct {
	answer  Answer
	readyAt int64 // when it began to wait, by clock.Now
}

// asOf returns the answer as it must be sent at time now. It subtracts the wait from the TTL, and
// clears KeepStale if the wait was too long.
func (l lateAnswer) asOf(now int64) Answer {
	l.answer.TTL = max(l.answer.TTL-time.Duration(now-l.readyAt), 0).Truncate(time.Millisecond)
	l.answer.KeepStale = l.answer.KeepStale && time.Duration(now-l.readyAt) < maxStaleWait
	return l.answer
}
