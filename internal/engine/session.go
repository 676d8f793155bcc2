package engine

import (
	"bytes"
	"context"
	"slices"

	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

const (
	// maxWaiting bounds how many requests of peers wait at once, for loads or for the fence. So it also
	// bounds the loads that peers can cause.
	maxWaiting = 1024

	// maxNestedWaiting is the same with the requests of loaders. There must be room for them when
	// maxWaiting others wait: these may wait for loads that need them.
	maxNestedWaiting = 4 * maxWaiting
)

// A Session serves one peer's requests about entries. It finds the cache, and makes sure that this process has the
// invalidations that the peer relies on. It implements [transport.Session], but its Do takes only Set, Peek and Push.
//
// No request leads to a fetch: a node answers from memory, loads, or replies that it does not own the key. So a
// request takes one hop, however much the views of the cluster differ.
type Session struct {
	caches   *Caches
	protocol *invalidation.Protocol
	peer     *wire.Hello
	last     *responder           // of the last request, unless that was for a guest
	horizon  invalidation.Summary // the invalidations that this node must have applied to answer
	behind   bool                 // it had not applied them when that was last checked
}

// NewSession returns a session for a peer that has said hello.
func NewSession(caches *Caches, peer *wire.Hello) *Session {
	if peer.GetState() == wire.State_UNKNOWN { // a member's own request: after SetPeers, nothing else tells of a restart
		caches.mover.Met(peer.GetUrl(), peer.GetBoot())
	}
	return &Session{caches: caches, protocol: caches.cluster.Protocol(), peer: peer}
}

// Require implements [transport.Session].
func (s *Session) Require(horizon *wire.VersionVector) (err error) {
	if s.horizon, err = invalidation.ParseSummary(horizon); err != nil {
		return err
	}
	if s.behind = !s.protocol.Covers(s.horizon); s.behind {
		s.protocol.SyncSoon(s.peer.GetUrl())
	}
	return nil
}

// Hits implements [transport.Session]. It answers nothing in a state in which Get may refuse a request.
func (s *Session) Hits(cache string, fingerprint uint64, keys []string, answers []transport.Answer) {
	if to, _ := s.find(cache, fingerprint, false); to != nil && !s.behind && to.ring().Stage.ServesMemory() {
		to.answerHits(keys, answers)
	}
}

// Get implements [transport.Session].
func (s *Session) Get(q *transport.Get, r transport.Reply) {
	to, status := s.find(wire.String(q.Cache), q.Fingerprint, false)
	if to == nil {
		r.Respond(&wire.Response{Status: status})
		return
	}
	if s.behind { // once it is not, it stays so until the peer requires more
		s.behind = !s.protocol.Covers(s.horizon)
	}
	switch {
	case s.behind:
		r.Respond(&wire.Response{Status: wire.Status_BEHIND})
	case s.areBothClients(to):
		r.Respond(&wire.Response{Status: wire.Status_NOT_OWNER})
	case len(q.MinVersions) > 0 && to.takeHints(q):
		s.getLater(to, q, r, true)
	case s.protocol.Fence().IsUp():
		s.getLater(to, q, r, false)
	case to.cfg.Tracer != nil && len(q.Trace) > 0:
		later := keep(q)
		r.Go(func(_ context.Context, r transport.Reply) { to.gets.serveGet(later, r, false) }) // it calls the user's code
	default:
		to.gets.serveGet(q, r, false)
	}
}

// areBothClients reports whether neither the peer nor this process receives invalidations. (A member names those
// that this node lacks.)
func (s *Session) areBothClients(to *responder) bool {
	return s.peer.GetState() == wire.State_LEAVING && !to.ring().Stage.ServesMemory()
}

// getLater answers a Get when this node has the invalidations that the request has hinted at, and when the fence
// is down, if that is soon. If the node replied at once that it is behind, another one would load the values that are
// in memory here, each time that a wall clock is set (TestWrongWallClockMovesNoExpiry).
//
// The peer may not have the invalidations either: its Set is still on its way, or it has only a hint itself. Then
// it must not store the answers. Only a sync shows that. Without one, the peer's Remove may have returned, and the
// loader must not run (TestOwnerThatCannotSyncMakesNothingOfRemovedKey).
func (s *Session) getLater(to *responder, q *transport.Get, r transport.Reply, hinted bool) {
	waiting, p, peer := &s.caches.waiting, s.protocol, s.peer.GetUrl()
	if waiting.Load() >= maxWaiting {
		r.Respond(&wire.Response{Status: wire.Status_BEHIND})
		return
	}
	later := keep(q)
	waiting.Add(1)
	r.Go(func(ctx context.Context, r transport.Reply) {
		canSync := hinted && s.peer.GetState() != wire.State_LEAVING && slices.Contains(p.Recipients().Peers, peer)
		synced := canSync && p.CatchUp(peer) == nil
		hinted = hinted && to.takeHints(later)
		ready := (!hinted || synced) && (!p.Fence().IsUp() || p.Fence().Wait(ctx))
		waiting.Add(-1)
		if ready {
			to.gets.serveGet(later, r, hinted)
		} else {
			r.Respond(&wire.Response{Status: wire.Status_BEHIND})
		}
	})
}

// keep returns a copy of a request, whose keys are overwritten next.
func keep(q *transport.Get) *transport.Get {
	kept := *q
	kept.Keys = make([][]byte, len(q.Keys))
	for i, key := range q.Keys {
		kept.Keys[i] = bytes.Clone(key)
	}
	return &kept
}

// Do answers a Set, Peek or Push.
func (s *Session) Do(req *wire.Request, r transport.Reply) {
	to, status := s.find(req.GetCache(), req.GetFingerprint(), req.GetPeek() == nil)
	horizon, peer := s.horizon, s.peer.GetUrl() // the next request may replace the horizon
	switch {
	case to == nil:
		r.Respond(&wire.Response{Status: status})
	case req.GetPeek() != nil && s.areBothClients(to):
		r.Respond(&wire.Response{Status: wire.Status_NOT_OWNER})
	case req.GetPeek() != nil:
		r.Respond(to.servePeek(req.GetPeek(), horizon))
	case req.GetPush() != nil:
		to.guest.inherit(s.peer.GetBoot(), req.GetPush().GetGuest())
		r.Respond(to.acceptor.acceptPush(req.GetPush()))
	default:
		r.Respond(to.acceptor.acceptSet(req.GetSet(), horizon, peer))
	}
}

// find returns the responder for the entries of a cache and a type. With admit, it makes a guest if
// there is none. If it returns nil, the status says why.
func (s *Session) find(cache string, fingerprint uint64, admit bool) (*responder, wire.Status) {
	if to := s.last; to != nil && to.cfg.Name == cache && to.cfg.Fingerprint == fingerprint && !to.store.shards.closed.Load() {
		return to, wire.Status_OK
	}
	c := s.caches.Find(cache)
	if c == nil {
		return nil, wire.Status_UNKNOWN_CACHE
	}
	if c.cfg.Fingerprint == fingerprint {
		s.last = c.responder
		return s.last, wire.Status_OK
	}
	g := c.guests.find(fingerprint)
	if g == nil && admit {
		g = c.guests.admit(c.responder.part, fingerprint)
	}
	if g == nil {
		return nil, wire.Status_OTHER_TYPE
	}
	g.use(s.peer.GetBoot())
	return g.responder, wire.Status_OK
}
