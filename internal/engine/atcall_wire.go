package engine

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/peercache/peercache/internal/admission"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// This file has the messages of a load at the call, in the order in which they are sent. The first is an ordinary fetch with CanLoad.

// The owner asks back.

// An askedBack is a request in which a lease asks a peer for an attempt. It implements [transport.Asker].
type askedBack struct {
	transport.Query
	peer string

	// onlyHurries marks a request that repeats an attempt only to tell of an earlier deadline. The lease ignores its end: if this
	// request is refused, the function may still be running.
	onlyHurries bool

	lease  *lease
	sentAt int64
	answer *transport.Answer // nil until it has come
}

// askBack sends q, which asks its peer for the attempt with an ID, and does not wait. It reports false if that peer cannot be asked.
func (l *lease) askBack(q *askedBack, id uint64, outerLoads []uint64) bool {
	n := l.all.loader.namedStore
	if !n.mayConnectTo(q.peer) || !n.cluster.Admit(q.peer) {
		return false
	}
	q.lease, q.sentAt = l, clock.Now()
	q.Query = transport.Query{
		Asker: q, Cache: n.cfg.Name, Fingerprint: n.cfg.Fingerprint, Keys: []string{l.load.Key()},
		Context: context.Background(), Timeout: n.cfg.fetchTimeout(1), Patience: patienceOfJoined(l.load),
		Extras: &transport.Extras{LoadAttempt: id, Within: outerLoads},
	}
	// The function may get other keys that the same Remove has dropped here, and must not find their old values in the peer
	// (TestFunctionSeesNoOtherKeyOfTheSameRemove).
	if version := l.load.MinVersion(); len(version) > 0 {
		q.Extras.MinVersions = []*wire.MinVersion{{Version: version.ToWire()}}
	}
	n.cluster.Ask(q.peer, &q.Query)
	return true
}

// mayConnectTo reports whether a process that has sent a request is known to be at the URL that it has named.
func (n *namedStore) mayConnectTo(peer string) bool {
	return slices.Contains(n.cluster.Protocol().Recipients().Peers, peer)
}

// The caller's process answers.

// answerAttempt answers a request that asks back, when its attempt has ended.
func (g getAnswerer) answerAttempt(q *transport.Get, r transport.Reply) {
	if len(q.Keys) != 1 {
		r.Respond(&wire.Response{Status: wire.Status_BAD_REQUEST, Text: "an attempt has one key"})
		return
	}
	if len(q.Within) >= admission.MaxDepth || g.cache.waitingKeys.Load() >= maxWaitingKeys {
		r.Answer(0, transport.Answer{Status: wire.Status_NOT_LOADED})
		return
	}
	arrivedAt := clock.Now()
	at, isNew := g.cache.loader.atCall.attemptForPeer(wire.String(q.Keys[0]), q.LoadAttempt)
	if at == nil {
		r.Answer(0, transport.Answer{Status: wire.Status_NOT_LOADED})
		return
	}
	pending, key := g.answerLater(r, 1, nil), at.Call.Key()
	at.ask(isNew, q.Within, q.Patience, func(o outcome) {
		a := g.answerOfAttempt(o.reply(), arrivedAt)
		a.MoreCallers = g.cache.loader.atCall.canLoad(key)
		pending.send(0, a)
	})
}

// A namedAttempt is an attempt with the ID by which an owner has asked for it: see wire.Get.load_attempt.
type namedAttempt struct {
	id      uint64
	attempt *attempt
}

// attemptForPeer returns the attempt with an ID, or nil if that is unknown and no caller could run it. If isNew is true, it has yet to
// be submitted. key may point into the buffer of a connection, so it must not be kept.
//
// An owner names an attempt again when its load has become deeper or more urgent, or the value is large. The attempt may have ended
// by then, so it is kept until the next one begins, or the last caller of the key has returned. Otherwise a second function would
// run.
func (a *loadsAtCall) attemptForPeer(key string, id uint64) (_ *attempt, isNew bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	k := a.callers[key]
	if k == nil {
		return nil, false
	}
	if i := slices.IndexFunc(k.forPeers, func(n namedAttempt) bool { return n.id == id }); i >= 0 {
		return k.forPeers[i].attempt, false
	}
	k.forPeers = slices.DeleteFunc(k.forPeers, func(n namedAttempt) bool { return n.attempt.hasResult })
	if len(k.forPeers) == maxAttemptsForPeers || !a.canLoadLocked(key, nil) {
		return nil, false
	}
	at, isNew, err := a.attemptLocked(key, nil)
	if err != nil {
		return nil, false
	}
	k.forPeers = append(k.forPeers, namedAttempt{id, at})
	return at, isNew
}

// maxAttemptsForPeers bounds the IDs of one key's attempts that have not ended. Each invalidation of the key may cause one, while
// the function is slow. Beyond the limit the callers in this process run their functions each for itself (arbitrary).
const maxAttemptsForPeers = 1024

// answerOfAttempt returns the answer to a request that has arrived at a time. The error of an attempt is never the user's, and a
// shared error is serialized already, so this calls none of the user's code.
func (g getAnswerer) answerOfAttempt(r *reply, arrivedAt int64) (a transport.Answer) {
	switch cause := r.Entry.MissCause(); {
	case r.Err != nil:
		if a = g.withError(a, r.Err); r.isRefused && a.Status == wire.Status_TIMED_OUT {
			a.Status = wire.Status_KEY_HANGS
		}
	case cause == store.SharedError:
		a = sharedErrorOf(&r.Entry).answer(wire.Status_NOT_SHARED)
	case cause != store.NoMiss:
		a = answerOfMiss(&r.Entry)
	default:
		a = g.answerOf(&r.Entry, r.Entry.RemainingTTL(arrivedAt))
	}
	return a
}

// The owner takes the answer.

// Answer implements [transport.Asker].
func (q *askedBack) Answer(_ int, a *transport.Answer) { q.answer = new(*a) }

// End implements [transport.Asker]. The next step may send a request, which the goroutine that reads all answers should not do.
func (q *askedBack) End(err error) {
	if q.onlyHurries {
		return
	}
	r := q.reply(err)
	r.hasMoreCallers = q.answer != nil && q.answer.MoreCallers
	go q.lease.attemptEnded(q.Extras.LoadAttempt, r)
}

// reply returns how the attempt has ended, after its request has ended with err.
func (q *askedBack) reply(err error) *reply {
	n := q.lease.all.loader.namedStore
	a, key := q.answer, q.Keys[0]
	r := new(reply)
	switch {
	case a == nil && errors.Is(err, transport.ErrOverdue):
		r.Err = n.cfg.Errors.Peer(q.peer, key, context.DeadlineExceeded)
	case a == nil:
		return noReply()
	case a.Status == wire.Status_OVERLOADED || a.Status == wire.Status_TIMED_OUT || a.Status == wire.Status_KEY_HANGS:
		r.isRefused = a.Status != wire.Status_TIMED_OUT
		if a.Status == wire.Status_KEY_HANGS {
			a.Status = wire.Status_TIMED_OUT // so that the error matches context.DeadlineExceeded
		}
		r.Err = n.cfg.Errors.Peer(q.peer, key, n.cfg.Errors.Decode(a))
	case a.Status == wire.Status_NOT_SHARED:
		r.Entry = store.NewMiss(store.NotShared)
		if shared := n.sharedErrorIn(a, q.peer, key); shared != nil {
			r.Entry = store.NewSharedError(shared)
		}
	case a.Status == wire.Status_OK || a.Status == wire.Status_NOT_FOUND && a.TTL > 0:
		// The TTL counts from the arrival of the request. So the entry expires no later than the peer has meant it to, however long
		// the answer has taken. That matters at the end of an OriginLag.
		ttl := max(a.TTL-time.Duration(a.Came-q.sentAt), 0)
		r.Entry = n.entryOfPeer(a.Value, a.Status == wire.Status_NOT_FOUND, a.Came, ttl)
		if a.TTL <= 0 {
			r.Entry.MakeTransient()
		}
	default:
		return noReply()
	}
	return r
}

// The owner answers the fetch.

// answerOfLease returns the answer to a fetch with CanLoad whose load has ended with an entry.
func (g getAnswerer) answerOfLease(e *store.Entry) transport.Answer {
	switch cause := e.MissCause(); {
	case cause == store.Interrupted:
		return g.withError(transport.Answer{}, e.Reason()) // the reason is not an error of the user's
	case cause == store.SharedError:
		return sharedErrorOf(e).answer(wire.Status_NOT_LOADED)
	case cause == store.NotLoaded && (!g.mayConnectTo(g.canLoadIn) || !g.cluster.Healthy(g.canLoadIn)):
		// Another owner may be able to ask the peer back. In the end the peer loads the key itself, as if no owner had answered.
		return transport.Answer{Status: wire.Status_NOT_OWNER}
	case cause != store.NoMiss:
		return answerOfMiss(e)
	case e.IsTransient():
		return g.answerOf(e, 0)
	}
	// The entry may have expired while its function ran, at the end of an OriginLag. It is still good for the callers that have
	// waited, but without a TTL they would take it for a miss (TestLoadThatOutlastsOriginLagServesItsWaiters).
	return g.answerOf(e, max(e.TTLForPeer(clock.Now()), time.Millisecond))
}

// answerOfMiss returns the answer for an attempt or a lease that has ended without a result for other callers.
func answerOfMiss(e *store.Entry) transport.Answer {
	if e.MissCause() == store.NotShared {
		return transport.Answer{Status: wire.Status_NOT_SHARED}
	}
	return transport.Answer{Status: wire.Status_NOT_LOADED}
}

// The caller's process takes that answer.

// cannotAskBack reports whether an answer to a fetch with CanLoad shows that the peer knows nothing of loads at the call: it runs a
// release up to v0.4.0. The fetch then turns to a stand-in, as if that peer had another type of values.
func cannotAskBack(a *transport.Answer) bool { return a.Status == wire.Status_NOT_FOUND && a.TTL <= 0 }

// missOf returns the entry for an answer that is a miss in a cache without a loader. A value without a TTL is one too: it may have
// expired, in the guest of a process with StaleFor, and nothing would ever replace it.
func (q *request) missOf(key string, a *transport.Answer) (_ store.Entry, isMiss bool) {
	if shared := q.path.sharedErrorIn(a, q.peer, key); shared != nil {
		return store.NewSharedError(shared), true
	}
	switch errs := q.path.cfg.Errors; {
	case a.Status == wire.Status_NOT_SHARED:
		return store.NewMiss(store.NotShared), true
	case a.Status == wire.Status_NOT_LOADED, a.TTL <= 0 && (a.Status == wire.Status_OK || a.Status == wire.Status_NOT_FOUND):
		return store.NewMiss(store.NotLoaded), true
	case q.CanLoad && (a.Status == wire.Status_OVERLOADED || a.Status == wire.Status_TIMED_OUT):
		return store.NewInterrupted(errs.Peer(q.peer, key, errs.Decode(a))), true
	}
	return store.Entry{}, false
}
