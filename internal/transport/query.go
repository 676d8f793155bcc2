package transport

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/internal/wire"
)

var (
	// ErrOverdue ends a query whose peer was heard from all the time, and took longer than
	// the query's timeout.
	ErrOverdue = errors.New("peercache: the peer took longer than a load may take")

	// errMismatch is a protocol error.
	errMismatch = fmt.Errorf("%w: the answer does not fit the request", wire.ErrMalformed)
)

// A Query asks a peer for the values of keys of one cache, at most [wire.MaxKeys]. Callers
// embed it in their own state of the request, so that both are one allocation. It must not be
// changed or copied between [Transport.Ask] and the end, nor used again before it is zeroed.
type Query struct {
	Cache       string
	Fingerprint uint64 // of the type of the values
	Keys        []string
	MinVersions []*wire.MinVersion // invalidations that the peer must have applied to some of the keys
	Within      []uint64           // the loads that wait for the values: see wire.Get
	Trace       []byte             // the span that the request belongs to, nil if none is recorded
	Timeout     time.Duration      // for the request, if the peer is heard from all the time
	Context     context.Context    // a POST gets its values; its end is ignored
	Asker       Asker
	CachedOnly  bool // ask for values in memory only
	Stale       bool // with CachedOnly: also for stale ones, whose answers have no TTL
	StandIn     bool // the peer loads the keys also if it does not own them
	Reads       bool // the caller will call Receive

	large    bool         // it goes by the connection for large values
	first    bool         // the only key is answered
	open     atomic.Int32 // requests under way: this one, and those for large values
	answered []bool       // by key; nil if there is only one
	err      error        // with which this one has ended
	conn     *clientConn  // that the caller has to read; otherwise nil
}

// An Asker takes the answers to a [Query]. Its methods must not block, nor run code of the
// library's users: the goroutine that calls them reads the answers to all other requests too.
type Asker interface {
	// Answer takes the answer to the i-th key, at most once for each. Answers to different
	// keys may come at the same time.
	Answer(i int, a Answer)

	// End is called once, after the last Answer, and the query is not used any more. Keys may be
	// without an answer then. The error is nil if the peer has finished, [ErrOverdue], or why the
	// request failed: a *[wire.RefusedError] if the peer refused it.
	End(err error)
}

// An Answer is a peer's answer to one key. A frame of 2 KiB can hold a thousand of them, so
// their size in memory matters.
type Answer struct {
	Status wire.Status
	Hot    bool // many peers ask for the key: ask its replicas too
	Value  string
	TTL    time.Duration // remaining, in whole milliseconds; 0: do not store the value
	Text   string        // of an error, at most wire.MaxText bytes
	Came   int64         // at the asker: when the answer arrived, or up to two sweeps before; the TTL counts from it
}

// begin prepares the query to be sent.
func (q *Query) begin() {
	q.open.Store(1)
	if len(q.Keys) > 1 {
		q.answered = make([]bool, len(q.Keys))
	}
}

// request returns the query as a message.
func (q *Query) request() *wire.Request {
	get := &wire.Get{Keys: make([][]byte, len(q.Keys)), MinVersions: q.MinVersions, CachedOnly: q.CachedOnly, Stale: q.Stale, Within: q.Within, StandIn: q.StandIn}
	for i, key := range q.Keys {
		get.Keys[i] = wire.Bytes(key)
	}
	return &wire.Request{Cache: q.Cache, Fingerprint: q.Fingerprint, Trace: q.Trace, Op: &wire.Request_Get{Get: get}}
}

// answer passes on a peer's answer to the i-th key, unless that is answered already. It asks
// again for a large value. For each query, the transport calls answer and end one at a time.
func (q *Query) answer(p *peer, i int, a Answer) {
	seen := &q.first
	if q.answered != nil {
		seen = &q.answered[i]
	}
	switch {
	case *seen:
		return
	case a.Status == wire.Status_LARGE && !q.large:
		q.askLarge(p, i)
	case a.Status != wire.Status_LARGE: // otherwise the key stays unanswered
		if q.large {
			p.wasLarge.Store(len(a.Value) > wire.LargeValue)
		}
		q.Asker.Answer(i, a)
	}
	*seen = true
}

// end tells the asker that no more answers come, once all requests have ended.
func (q *Query) end(err error) {
	q.err = err
	q.release()
}

func (q *Query) release() {
	if q.open.Add(-1) == 0 {
		q.Asker.End(q.err)
	}
}

// askLarge asks the peer for the value of the i-th key again, on the connection for large
// values.
func (q *Query) askLarge(p *peer, i int) {
	again := &largeQuery{of: q, i: i}
	again.Query = Query{
		Cache:       q.Cache,
		Fingerprint: q.Fingerprint,
		Keys:        q.Keys[i : i+1],
		CachedOnly:  q.CachedOnly,
		Stale:       q.Stale,
		StandIn:     q.StandIn,
		Within:      q.Within,
		Timeout:     q.Timeout,
		Context:     q.Context,
		Asker:       again,
		large:       true,
	}
	at := func(v *wire.MinVersion) bool { return int64(v.GetIndex()) == int64(i) }
	if j := slices.IndexFunc(q.MinVersions, at); j >= 0 {
		again.MinVersions = []*wire.MinVersion{{Version: q.MinVersions[j].GetVersion()}}
	}
	q.open.Add(1)
	p.ask(&again.Query)
}

// A largeQuery asks for one value of another query. If it fails, the key stays without an
// answer.
type largeQuery struct {
	Query
	of *Query
	i  int
}

func (l *largeQuery) Answer(_ int, a Answer) { l.of.Asker.Answer(l.i, a) }
func (l *largeQuery) End(error)              { l.of.release() }
