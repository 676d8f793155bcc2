package node

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/semaphore"

	"github.com/peercache/peercache/internal/client"
	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/report"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// The member's side of a peercache.Client. The member makes each invalidation under its own ID, as if its own program had called Remove.
// So the cluster learns nothing of the client, and promise 7 needs no new mechanism.
//
// A client may repeat its call, because a second invalidation only removes the keys once more, while the call still runs.

// maxBytesOfAllClients bounds the requests of clients that a member works on, by [wire.Remove.Cost]. It has room for
// four clients that send all they may (arbitrary).
const maxBytesOfAllClients = 4 * client.MaxBytes

// A clientServer lets clients in and answers them. It keeps nothing for a client, so it is the [transport.Session] of them all.
type clientServer struct {
	cluster       string
	servesClients bool // the node has a secret or TLS, or is Insecure
	current       *currentRing
	ready         <-chan struct{}
	expectsOthers func() bool
	caches        *engine.Caches
	invalidations *invalidation.Protocol
	reports       report.Source
	room          *semaphore.Weighted // of maxBytesOfAllClients
}

// accept decides about the hello of a client. If the node has a secret or TLS, the transport has checked that already.
func (s *clientServer) accept(hello *wire.Hello) (transport.Session, wire.Status, string) {
	switch {
	case hello.GetProtocol() != wire.Protocol:
		return nil, wire.Status_WRONG_VERSION, fmt.Sprintf("this node speaks version %d of the protocol, not %d", wire.Protocol, hello.GetProtocol())
	case !s.servesClients:
		// Peers prove with a token that they reach this node's gossip. A client has nothing by which it differs from a stranger
		// who comes through a reverse proxy.
		return nil, wire.Status_FORBIDDEN, "this node cannot tell clients from strangers: " +
			"set NodeOptions.Secret or NodeOptions.TLS in the members and the client, or NodeOptions.Insecure in the members"
	case hello.GetCluster() != s.cluster:
		return nil, wire.Status_WRONG_CLUSTER, fmt.Sprintf("this node is in cluster %q, not %q: set NodeOptions.Cluster", s.cluster, hello.GetCluster())
	}
	status, text := s.refusal()
	return s, status, text
}

// refusal returns why this process cannot act for a client now, or OK. A process that has not joined yet knows no peers, and its
// invalidation would succeed without reaching any (TestNodeThatHasNotJoinedServesNoClient).
func (s *clientServer) refusal() (wire.Status, string) {
	stage := s.current.stage()
	if stage.HasGivenUpKeys() || stage.HasStoppedAnswering() {
		return wire.Status_DRAINING, "this node has left"
	}
	select {
	case <-s.ready:
		if stage.IsMember() {
			return wire.Status_OK, ""
		}
	default:
	}
	return wire.Status_BUSY, "this node has not joined its cluster yet"
}

// Require implements [transport.Session].
func (*clientServer) Require(*wire.VersionVector) error { return errors.New("a client has no horizon") }

// Hits implements [transport.Session]. It leaves all requests to Get.
func (*clientServer) Hits(string, uint64, []string, []transport.Answer) {}

// Get implements [transport.Session].
func (*clientServer) Get(_ *transport.Get, r transport.Reply) { r.Respond(notForClients()) }

// Do implements [transport.Session].
func (s *clientServer) Do(req *wire.Request, r transport.Reply) {
	switch status, text := s.refusal(); {
	case status != wire.Status_OK:
		r.Respond(&wire.Response{Status: status, Text: text})
	case req.GetMembers() != nil:
		r.Respond(&wire.Response{Members: s.contacts()})
	case req.GetRemove() != nil:
		s.startRemove(req.GetCache(), req.GetRemove(), r)
	default:
		r.Respond(notForClients())
	}
}

func notForClients() *wire.Response {
	return &wire.Response{Status: wire.Status_BAD_REQUEST, Text: "this node does not know the operation, or not for clients"}
}

// contacts returns the URLs of some members. It tells no tokens, with which a client of an Insecure cluster could act as a peer.
func (s *clientServer) contacts() (urls []string) {
	if s.isCutOff() {
		return nil // the client tries all its URLs then, and would come here a second time
	}
	peers := s.current.load().Table.Nodes() // also while this process leaves: the client needs another member then
	for _, i := range rand.Perm(len(peers))[:min(len(peers), client.MaxContacts)] {
		urls = append(urls, peers[i].ID)
	}
	return urls
}

// startRemove checks a request, and has it answered on a goroutine of its own.
func (s *clientServer) startRemove(cache string, remove *wire.Remove, r transport.Reply) {
	if err := errors.Join(wire.CheckCacheName(cache), remove.Check()); err != nil {
		r.Respond(&wire.Response{Status: wire.Status_BAD_REQUEST, Text: err.Error()})
		return
	}
	cost := remove.Cost()
	if !s.room.TryAcquire(cost) {
		r.Respond(&wire.Response{Status: wire.Status_BUSY, Text: "too many requests of clients are under way"})
		return
	}
	r.Go(func(ctx context.Context, r transport.Reply) {
		resp := s.remove(ctx, cache, remove)
		s.room.Release(cost)
		r.Respond(resp)
	})
}

// remove makes an invalidation, and returns its outcome. ctx ends when the client has gone, or this process has left.
func (s *clientServer) remove(ctx context.Context, cache string, remove *wire.Remove) *wire.Response {
	missing, isPartial := errors.AsType[*invalidation.UnacknowledgedError](s.publish(ctx, cache, remove))
	isUnknown := !isPartial && !s.anyMemberHas(ctx, cache) // a member that is silent may have the cache
	if ctx.Err() != nil || (isPartial || isUnknown) && s.current.stage().HasBegunToLeave() {
		// The client turns to a member that stays, and so can go on delivering.
		return &wire.Response{Status: wire.Status_DRAINING}
	}
	resp := &wire.Response{Members: s.contacts(), Removal: &wire.Removal{CutOff: s.isCutOff()}}
	switch {
	case isPartial:
		for url, err := range missing.Peers {
			resp.Removal.Unacknowledged = append(resp.Removal.Unacknowledged, &wire.Unacknowledged{Url: url, Text: wire.Clip(err.Error())})
		}
	case isUnknown:
		resp.Status = wire.Status_UNKNOWN_CACHE
	}
	return resp
}

// publish returns nil or an [*invalidation.UnacknowledgedError].
func (s *clientServer) publish(ctx context.Context, cache string, remove *wire.Remove) error {
	if len(remove.GetKeys()) == 0 {
		defer s.caches.WarnIfUnmatchable(cache, nil, string(remove.GetPrefix()))
		return engine.PublishRemovePrefix(ctx, s.invalidations, cache, string(remove.GetPrefix()))
	}
	keys := make([]string, len(remove.GetKeys()))
	for i, key := range remove.GetKeys() {
		keys[i] = wire.String(key)
	}
	defer s.caches.WarnIfUnmatchable(cache, keys, "")
	// Not through the relay: a client is often a worker that removes one key after the other, which the member cannot see.
	return engine.PublishRemove(ctx, s.invalidations, s.invalidations.Recipients(), cache, keys)
}

// anyMemberHas reports whether this process or a peer has a cache. It asks the peers for the state of some key, which costs them a
// look into memory, and which all releases answer.
func (s *clientServer) anyMemberHas(ctx context.Context, cache string) bool {
	if s.caches.Find(cache) != nil {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, transport.AnswerTimeout)
	defer cancel()
	var found atomic.Bool
	var asking sync.WaitGroup
	for _, peer := range s.invalidations.Recipients().Peers {
		asking.Go(func() {
			if _, err := s.reports.Report(ctx, peer, report.Question{Cache: cache, Key: "any"}); err == nil {
				found.Store(true)
				cancel()
			}
		})
	}
	asking.Wait()
	return found.Load()
}

// isCutOff reports whether this process has no peer, although there may be others: it has lost them, or its seeds fail.
func (s *clientServer) isCutOff() bool {
	return len(s.invalidations.Recipients().Peers) == 0 && s.expectsOthers()
}
