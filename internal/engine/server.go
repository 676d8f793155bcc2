package engine

import (
	"context"
	"fmt"
	"runtime/debug"
	"sync/atomic"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// A server answers the Gets of peers that have the cache's own type of values: from memory, or by a load.
type server struct {
	*part
	loader *loader
	peeker *peeker
	tracer *tracer // nil if nothing is traced

	gatherer gatherer
}

func newServer(p *part, t *fetcher) *server {
	return &server{part: p, loader: t.loader, peeker: t.peeker, tracer: t.tracer}
}

// serveGet answers with the values in memory at once, and with the others when their loads end.
func (s *server) serveGet(q *transport.Get, r transport.Reply, hinted bool) {
	ctx, endSpan := s.tracer.startServe(q)
	begun := started{within: q.Within, many: len(q.Keys) > 1 || q.Group.Size > 1}
	waiting := s.caches.waiting.Load()
	busy := waiting >= maxNestedWaiting || waiting >= maxWaiting && len(q.Within) == 0
	type pendingLoad struct {
		flight *flight
		index  int // of the key
	}
	var loads []pendingLoad
	for i, key := range q.Keys {
		if a, load := s.answer(q, wire.String(key), busy, &begun); load != nil {
			loads = append(loads, pendingLoad{load, i})
		} else {
			reply(r, i, a, hinted)
		}
	}
	if len(loads) == 0 {
		s.load(ctx, q, begun.loads) // that replace values
		if endSpan != nil {
			endSpan(nil)
		}
		return
	}
	s.caches.waiting.Add(1)
	p := &pendingGet{part: s.part, answers: r.Later(len(loads)), endSpan: endSpan, hinted: hinted}
	p.left.Store(int64(len(loads)))
	s.load(ctx, q, begun.loads) // they go on if the peer is gone
	for _, l := range loads {
		l.flight.watch(p, l.index)
	}
}

// load runs the new loads of a request, together with those of the other requests of its group.
func (s *server) load(ctx context.Context, q *transport.Get, loads []*flight) {
	if q.Group.Size > 1 {
		s.gatherer.gather(ctx, q.Group, loads, s.peeker.load)
		return
	}
	s.peeker.load(ctx, loads)
}

// answer answers a peer that asks for a key, or returns the load whose outcome will be the answer.
// New loads are added to begun. If busy is set, too many requests of peers wait already: then this node answers from
// memory and starts nothing. A stale value has no TTL: the peer uses it and does not store it. key
// may be part of a buffer that is overwritten next.
func (s *server) answer(q *transport.Get, key string, busy bool, begun *started) (a transport.Answer, load *flight) {
	r, at := s.ring(), clock.Now() // the clock once: it costs as much as all the rest, and moves between two readings
	it, stale, ok, answered := answerFromMemory(s.part, q, key, at, &a)
	switch {
	case answered:
		return a, nil
	case !ok:
		return s.answerMiss(q, key, busy, at, begun)
	case it.renewAt() > at || busy:
	case stale:
		// A load and not a fetch: two nodes that take each other for the owner would answer each
		// other's fetches with their stale values.
		within := begun.within
		begun.within = nil // the peer does not wait for it
		_, _ = s.loader.join(key, 0, r.Stage.KeepsFullTTL(), begun)
		begun.within = within
	case r.Owner(s.Hash(key)) != r.URL || s.loader.joinEarly(key, at, begun):
		it.lead = 0 // no further request is needed here
	}
	return (&outcome{item: it}).answer(s.cfg.Errors, at), nil
}

func (s *server) answerMiss(q *transport.Get, key string, busy bool, at int64, begun *started) (transport.Answer, *flight) {
	r := s.ring()
	version := uint32(0) // makes the next hit check the ring: perhaps only an older table prefers this node
	if q.StandIn {
		s.loader.replicator.standIn()
	}
	switch {
	case s.isPreferred(r, key, at):
	case q.StandIn && r.Stage.ServesMemory():
		version = r.Version
	default:
		return transport.Answer{Status: wire.Status_NOT_OWNER}, nil
	}
	if busy {
		return transport.Answer{Status: wire.Status_BUSY, Text: "too many requests wait for loads"}, nil
	}
	var load *flight
	err := s.loader.checkNested(begun.within, key)
	if err == nil {
		load, err = s.loader.join(key, version, r.Stage.KeepsFullTTL(), begun)
	}
	if err != nil {
		return withError(transport.Answer{}, s.cfg.Errors, err), nil
	}
	return transport.Answer{}, load
}

// A pendingGet is a peer's request of which some keys are being loaded.
type pendingGet struct {
	part    *part
	answers transport.Answers
	endSpan func(error) // nil if the request is not traced
	hinted  bool
	left    atomic.Int64
}

// flightEnded answers a key that was loaded, on the goroutine that ended the load.
func (p *pendingGet) flightEnded(f *flight, i int) {
	if f.outcome.err != nil {
		go p.answerError(f, i)
		return
	}
	p.answer(i, f.outcome.answer(p.part.cfg.Errors, clock.Now()))
}

// answerError answers a key whose load failed. The error's text comes from the user's code, which
// may block or panic.
func (p *pendingGet) answerError(f *flight, i int) {
	a := transport.Answer{Status: wire.Status_LOAD_FAILED, Text: "the loader's error panicked when it was asked for its text"}
	defer func() {
		if v := recover(); v != nil {
			p.part.cluster.Logger().Error("peercache: panic in a method of a loader's error", "cache", p.part.cfg.Name, "panic", fmt.Sprint(v), "stack", string(debug.Stack()))
		}
		p.answer(i, a)
	}()
	a = f.outcome.answer(p.part.cfg.Errors, clock.Now())
}

func (p *pendingGet) answer(i int, a transport.Answer) {
	if p.hinted {
		a.TTL = 0
	}
	if p.left.Add(-1) == 0 {
		p.part.caches.waiting.Add(-1)
		if p.endSpan != nil {
			go p.endSpan(nil) // the user's code
		}
	}
	p.answers.Answer(i, a)
}
