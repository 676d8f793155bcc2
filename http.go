package peercache

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"runtime/debug"
	"slices"
	"sync/atomic"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/membership"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// The handler, and the meaning of each request of a peer. Package transport receives the requests
// and sends the answers.

// maxWaiting bounds how many requests of peers wait at once, for loads or for the fence. So it also
// bounds the loads that peers can cause.
const maxWaiting = 1024

// maxNestedWaiting is the same with the requests of loaders. There must be room for them when
// maxWaiting others wait: these may wait for loads that need them.
const maxNestedWaiting = 4 * maxWaiting

// Handler returns the handler that answers this node's peers, and the pattern to mount it at, which
// is made of the path of the node's URL:
//
//	mux.Handle(node.Handler())
//
// The pattern matches a single path and no subtree, so that it fits beside any other route. Peers
// upgrade their connections, so that one carries all their requests. The server's timeouts do not
// apply to an upgraded connection, and it ends with Leave, not with http.Server.Shutdown.
// Middleware around the handler should let it hijack the connection. Otherwise each request is a
// POST of its own, whose answer must not be held back, and peers try the upgrade again after a
// minute.
func (n *Node) Handler() (pattern string, h http.Handler) {
	return "POST " + n.path + transport.Path, n.requests
}

// The methods of transport.Server.

func (i *inside) Hello() *wire.Hello {
	hello := &wire.Hello{
		Protocol:  wire.Protocol,
		Cluster:   i.opts.Cluster,
		Url:       i.self.URL,
		Boot:      i.self.Boot,
		Constants: membership.Constants(),
	}
	if i.client.Load() != nil {
		hello.State = wire.State_LEAVING
	}
	return hello
}

func (i *inside) Accept(peer *wire.Hello) (transport.Session, wire.Status, string) {
	switch {
	case peer.GetProtocol() != wire.Protocol:
		return nil, wire.Status_WRONG_VERSION, fmt.Sprintf("this node speaks version %d of the protocol, not %d", wire.Protocol, peer.GetProtocol())
	case peer.GetCluster() != i.opts.Cluster:
		i.Refused(wire.Clip(peer.GetUrl()))
		return nil, wire.Status_WRONG_CLUSTER, fmt.Sprintf("this node is in cluster %q, not %q", i.opts.Cluster, peer.GetCluster())
	case peer.GetConstants() != membership.Constants():
		return nil, wire.Status_WRONG_VERSION, "the constants of the protocol differ: run the same version of peercache on all nodes"
	case (*Node)(i).yieldsURL() || !(*Node)(i).acceptsToken(peer.GetToken()):
		// A wrong token shows no stranger: it may be that of an earlier process with this URL.
		if i.secrets == nil && peer.GetToken() == 0 && i.wasActive.Load() && !i.Alive(peer.GetBoot()) {
			i.Refused(wire.Clip(peer.GetUrl()))
		}
		return nil, wire.Status_BUSY, "the hello is not for this process: connect again"
	case i.ctx.Err() != nil:
		return nil, wire.Status_DRAINING, "this node has left"
	}
	if peer.GetBoot() != i.self.Boot && !i.reached.Load() {
		i.reached.Store(true)
	}
	return &session{node: (*Node)(i), peer: peer}, wire.Status_OK, ""
}

// yieldsURL reports whether this process is a client, and another one listens at its URL: if both share a
// socket, a connection can arrive at either.
func (n *Node) yieldsURL() bool {
	g := n.gossiping()
	return g != nil && n.client.Load() != nil && g.SharesURL()
}

// acceptsToken reports whether a peer may send requests that says hello with this token. Only gossip tells
// the token. So without a secret, it shows that the peer can reach this node's gossip: a stranger cannot,
// even if a reverse proxy makes the node's URL public. With a secret, the token only shows which process
// the peer means while this one has not joined.
func (n *Node) acceptsToken(token uint64) bool {
	switch {
	case token == n.self.Token:
		return true
	case token == 0 && n.ctx.Err() != nil: // a process that has left only says so, also to peers that never knew it
		return true
	case n.secrets == nil && (n.gossiping() != nil || !n.opts.Insecure):
		return false
	default:
		return token == 0 || n.installed.Load() || n.client.Load() != nil
	}
}

func (i *inside) Horizon(known uint64) (*wire.VersionVector, uint64) {
	return i.invalidations.Horizon(known)
}

func (i *inside) IsMember(url string) bool { return slices.Contains(i.invalidations.Members(), url) }

func (i *inside) Token(url string) uint64 {
	if g := (*Node)(i).gossiping(); g != nil && i.ctx.Err() == nil {
		if token := g.Token(url); token != 0 {
			return token
		}
	}
	i.building.Lock()
	defer i.building.Unlock()
	return i.tokens[url]
}

// A session serves the requests of one peer.
type session struct {
	node    *Node
	peer    *wire.Hello
	last    *engine                    // the cache of the last request
	horizon invalidation.VersionVector // the invalidations that this node must have applied to answer
	behind  bool                       // it had not applied them when that was last checked
}

// Require implements [transport.Session].
func (s *session) Require(horizon *wire.VersionVector) (err error) {
	if s.horizon, err = invalidation.ParseHorizon(horizon); err != nil {
		return err
	}
	if s.behind = !s.node.invalidations.Covers(s.horizon); s.behind {
		s.node.invalidations.SyncSoon(s.peer.GetUrl())
	}
	return nil
}

// Do implements [transport.Session].
func (s *session) Do(req *wire.Request, r transport.Reply) {
	if !s.isAuthor(req) {
		r.Respond(&wire.Response{Status: wire.Status_BAD_REQUEST, Text: "the ID of the invalidation is another process's"})
		return
	}
	switch req.GetOp().(type) {
	case *wire.Request_Set, *wire.Request_Peek, *wire.Request_Push:
		e, status := s.engine(req.GetCache(), req.GetFingerprint(), req.GetPeek() == nil)
		if e == nil {
			r.Respond(&wire.Response{Status: status})
			return
		}
		horizon := s.horizon // the next request may replace it
		respond(r, req.GetSet() != nil && e.opts.OnInvalidate != nil, func() *wire.Response { return e.serveEntries(req, horizon, s.peer.GetUrl()) })
	case *wire.Request_Invalidate, *wire.Request_Sync:
		if s.node.yieldsURL() {
			r.Respond(&wire.Response{Status: wire.Status_BUSY})
			return
		}
		byPrefix := func(i *wire.Invalidation) bool { return len(i.GetPrefix()) > 0 }
		slow := slices.ContainsFunc(req.GetInvalidate().GetInvalidations(), byPrefix) || s.node.tellsOfInvalidations()
		respond(r, slow, func() *wire.Response { return s.node.invalidations.Serve(req, s.peer.GetUrl()) })
	case *wire.Request_Members:
		r.Respond(s.node.listMembers())
	case *wire.Request_Announce:
		state := membership.State(req.GetAnnounce().GetState())
		r.Go(func(ctx context.Context, r transport.Reply) { // it waits for a ring
			resp := new(wire.Response)
			if !s.node.gossiping().Heed(ctx, s.peer, state) {
				resp.Status = wire.Status_BUSY
			}
			r.Respond(resp)
		})
	case *wire.Request_Report:
		r.Go(func(_ context.Context, r transport.Reply) { r.Respond(s.node.report(req)) })
	case *wire.Request_Probe:
		r.Go(func(ctx context.Context, r transport.Reply) { // it may have to connect back
			status, text := s.node.gossiping().Vouch(ctx, s.peer)
			r.Respond(&wire.Response{Status: status, Text: text})
		})
	default:
		r.Respond(&wire.Response{Status: wire.Status_BAD_REQUEST, Text: "this node does not know the operation"})
	}
}

// respond answers with the result of serve. If that may be slow, because it calls the user's code or
// looks at all keys, it runs on a goroutine of its own: the peer's other requests must not wait.
func respond(r transport.Reply, slow bool, serve func() *wire.Response) {
	if slow {
		r.Go(func(_ context.Context, r transport.Reply) { r.Respond(serve()) })
		return
	}
	r.Respond(serve())
}

// isAuthor reports whether the IDs of a Set or Invalidate are the peer's own.
func (s *session) isAuthor(req *wire.Request) bool {
	if set := req.GetSet(); set != nil {
		return set.GetBoot() == s.peer.GetBoot()
	}
	return !slices.ContainsFunc(req.GetInvalidate().GetInvalidations(), func(i *wire.Invalidation) bool {
		return i.GetBoot() != s.peer.GetBoot()
	})
}

// engine returns the part of a cache that has the entries of a type. With admit, it makes a guest if
// there is none. If it returns nil, the status says why.
func (s *session) engine(cache string, fingerprint uint64, admit bool) (*engine, wire.Status) {
	host := s.node.cache(cache)
	if host == nil {
		return nil, wire.Status_UNKNOWN_CACHE
	}
	e := host.variant(fingerprint)
	if e == nil && admit {
		e = host.admitGuest(fingerprint)
	}
	if e == nil {
		return nil, wire.Status_OTHER_TYPE
	}
	if e.guest != nil {
		e.guest.use(s.peer.GetBoot())
	}
	return e, wire.Status_OK
}

// use makes last the part of a cache that has the entries of a type. If there is none, the status says why.
func (s *session) use(cache string, fingerprint uint64) (status wire.Status) {
	if e := s.last; e == nil || e.name != cache || e.fingerprint != fingerprint || e.guest != nil || e.closed.Load() {
		s.last, status = s.engine(cache, fingerprint, false)
	}
	return status
}

// Hits implements [transport.Session]. It answers nothing in a state in which Get may refuse a request.
func (s *session) Hits(cache string, fingerprint uint64, keys []string, answers []transport.Answer) {
	if !s.behind && s.node.client.Load() == nil && s.use(cache, fingerprint) == wire.Status_OK {
		s.last.answerHits(keys, answers)
	}
}

// Get implements [transport.Session].
func (s *session) Get(q *transport.Get, r transport.Reply) {
	if status := s.use(wire.String(q.Cache), q.Fingerprint); status != wire.Status_OK {
		r.Respond(&wire.Response{Status: status})
		return
	}
	if s.behind { // once it is not, it stays so until the peer requires more
		s.behind = !s.node.invalidations.Covers(s.horizon)
	}
	switch {
	case s.behind:
		r.Respond(&wire.Response{Status: wire.Status_BEHIND})
	case s.peer.GetState() == wire.State_LEAVING && s.node.client.Load() != nil:
		// Neither of the two receives invalidations. (A member names those that this node lacks.)
		r.Respond(&wire.Response{Status: wire.Status_NOT_OWNER})
	case s.last.takeHints(q):
		s.getLater(s.last, q, r, true)
	case s.node.invalidations.Fence().IsUp():
		s.getLater(s.last, q, r, false)
	case s.last.tracer != nil && len(q.Trace) > 0:
		e, later := s.last, keep(q)
		r.Go(func(_ context.Context, r transport.Reply) { s.node.serveGet(e, later, r, false) }) // it calls the user's code
	default:
		s.node.serveGet(s.last, q, r, false)
	}
}

// getLater answers a Get when this node has the invalidations that the request has hinted at, and when the fence
// is down, if that is soon. If the node replied at once
// that it is behind, another one would load the values that are in memory here, each time that a wall
// clock is set (TestWrongWallClockMovesNoExpiry).
//
// The peer may not have the invalidations either: its Set is still on its way, or it has only a hint itself. Then
// it must not store the answers.
func (s *session) getLater(e *engine, q *transport.Get, r transport.Reply, hinted bool) {
	n, p := s.node, s.node.invalidations
	if n.waiting.Load() >= maxWaiting {
		r.Respond(&wire.Response{Status: wire.Status_BEHIND})
		return
	}
	later := keep(q)
	n.waiting.Add(1)
	r.Go(func(ctx context.Context, r transport.Reply) {
		var err error
		if hinted && s.peer.GetState() != wire.State_LEAVING && slices.Contains(p.Recipients().Peers, s.peer.GetUrl()) {
			err = p.CatchUp(s.peer.GetUrl())
		}
		hinted = hinted && e.takeHints(later)
		ready := (!hinted || err == nil) && (!p.Fence().IsUp() || p.Fence().Wait(ctx))
		n.waiting.Add(-1)
		if ready {
			n.serveGet(e, later, r, hinted)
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

// serveGet answers with the values in memory at once, and with the others when their loads end. If
// hinted is set, the answers have no TTL.
func (n *Node) serveGet(e *engine, q *transport.Get, r transport.Reply, hinted bool) {
	ctx, endSpan := e.traceServe(n.ctx, q)
	begun := &started{within: q.Within, many: len(q.Keys) > 1}
	if waiting := n.waiting.Load(); waiting >= maxNestedWaiting || waiting >= maxWaiting && len(q.Within) == 0 {
		begun = nil // only answer from memory
	}
	type pendingLoad struct {
		flight *flight
		index  int // of the key
	}
	var loads []pendingLoad
	for i, key := range q.Keys {
		a, load := e.answer(wire.String(key), q, begun)
		if load != nil {
			loads = append(loads, pendingLoad{load, i})
			continue
		}
		if !r.Fits(len(a.Value)) {
			a = transport.Answer{Status: wire.Status_LARGE}
		}
		if hinted {
			a.TTL = 0
		}
		r.Answer(i, a)
	}
	if len(loads) == 0 {
		if begun != nil && len(begun.loads) > 0 { // that replace values
			e.run(ctx, begun)
		}
		if endSpan != nil {
			endSpan(nil)
		}
		return
	}
	n.waiting.Add(1)
	p := &pendingGet{node: n, engine: e, answers: r.Later(len(loads)), endSpan: endSpan, hinted: hinted}
	p.left.Store(int64(len(loads)))
	e.run(ctx, begun) // the loads go on if the peer is gone
	for _, l := range loads {
		l.flight.watch(p, l.index)
	}
}

// A pendingGet is a peer's request of which some keys are being loaded.
type pendingGet struct {
	node    *Node
	engine  *engine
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
	p.answer(f.key, i, answerOf(&f.outcome, clock.Now()))
}

// answerError answers a key whose load failed. The error's text comes from the user's code, which
// may block or panic.
func (p *pendingGet) answerError(f *flight, i int) {
	a := transport.Answer{Status: wire.Status_LOAD_FAILED, Text: "the loader's error panicked when it was asked for its text"}
	defer func() {
		if v := recover(); v != nil {
			p.node.logger.Error("peercache: panic in a method of a loader's error", "cache", p.engine.name, "panic", fmt.Sprint(v), "stack", string(debug.Stack()))
		}
		p.answer(f.key, i, a)
	}()
	a = answerOf(&f.outcome, clock.Now())
}

func (p *pendingGet) answer(key string, i int, a transport.Answer) {
	if !p.answers.Fits(len(a.Value)) {
		if _, kept := p.engine.store.fresh(key); kept { // otherwise the value would have to be loaded again
			a = transport.Answer{Status: wire.Status_LARGE}
		}
	}
	if p.left.Add(-1) == 0 {
		p.node.waiting.Add(-1)
		if p.endSpan != nil {
			go p.endSpan(nil) // the user's code
		}
	}
	if p.hinted {
		a.TTL = 0
	}
	p.answers.Answer(i, a)
}
