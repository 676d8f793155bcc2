package peercache

import (
	"strings"
	"time"
	"unsafe"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
	"github.com/peercache/peercache/lru"
)

// Answers to the requests of peers. No request leads to a fetch: a node answers from memory, loads,
// or replies that it does not own the key. So a request takes one hop, however much the views of
// the cluster differ.

// takeHints applies the minimum versions of a request to their keys. It reports whether one of them names an
// invalidation that has not arrived here.
//
// That is only a hint. The invalidation may remove other keys too, of whose old values the loader would make the
// new value (TestRemoveLeavesNothingMadeOfRemovedKey). So the caller has to catch up with the peer first.
func (e *engine) takeHints(q *transport.Get) (missed bool) {
	for _, m := range q.MinVersions {
		if int64(m.GetIndex()) >= int64(len(q.Keys)) || len(m.GetVersion().GetBoots()) > invalidation.MaxVersions {
			continue
		}
		key, version := wire.String(q.Keys[m.GetIndex()]), invalidation.ParseVersionVector(m.GetVersion())
		if wire.CheckKey(key) != nil || e.node.protocol().AppliedAll(version) {
			continue
		}
		missed = true
		if e.store.invalidate(strings.Clone(key), version) {
			e.store.shard(key).lateInvalidations.Add(1)
		}
	}
	return missed
}

// answer answers a peer that asks for a key, or returns the load whose outcome will be the answer.
// If the load is new, it is added to begun. A nil begun means that maxWaiting requests of peers wait
// already (http.go): then this node answers from memory and starts nothing.
// A stale value has no TTL: the peer uses it and does not store it. key
// may be part of a buffer that is overwritten next; a load keeps a copy. q is the whole request.
func (e *engine) answer(key string, q *transport.Get, begun *started) (transport.Answer, *flight) {
	if err := wire.CheckKey(key); err != nil {
		return transport.Answer{Status: wire.Status_BAD_REQUEST, Text: err.Error()}, nil
	}
	r := e.ring()
	at := clock.Now() // once, because it costs as much as all the rest
	it, stale, ok := e.store.getForPeer(key, at)
	switch {
	case q.CachedOnly && (!ok || stale && !q.Stale):
		return transport.Answer{Status: wire.Status_NOT_OWNER}, nil
	case q.CachedOnly && q.Stale: // a Lookup, which learns the whole TTL and starts no load
		it.ahead = 0
		return answerOf(&outcome{item: it}, at), nil
	case ok && !stale && it.reloadAt() <= at && begun != nil:
		e.refreshAhead(key, &it, at, begun)
	}
	due := stale && e.store.due(it, at)
	if e.guest != nil && (!ok || due) {
		a := transport.Answer{Status: wire.Status_OTHER_TYPE}
		if stale { // this peer has it replaced, and the others get it until then
			e.store.postpone(key)
			if len(it.bytes) <= wire.LargeValue {
				a.Value = it.bytes
			}
		}
		return a, nil
	}
	if due && begun != nil {
		// A load and not a fetch: two nodes that take each other for the owner would answer each
		// other's fetches with their stale values.
		within := begun.within
		begun.within = nil // the peer does not wait for it
		_, _ = e.joinLoad(key, 0, !r.left, begun)
		begun.within = within
	}
	if ok {
		a := answerOf(&outcome{item: it}, at)
		a.Hot = e.meter != nil && e.meter.count(e.hash(key))
		return a, nil
	}
	// Version 0 makes the next hit check the ring: perhaps only an older table prefers this node.
	version := uint32(0)
	if q.StandIn {
		e.standIn()
	}
	switch {
	case r.prefers(e.hash(key), e.store.preferred, at):
	case q.StandIn && !r.client:
		version = r.version
	default:
		return transport.Answer{Status: wire.Status_NOT_OWNER}, nil
	}
	if begun == nil {
		return transport.Answer{Status: wire.Status_BUSY, Text: "too many requests wait for loads"}, nil
	}
	if err := e.checkNested(begun.within, key); err != nil {
		return answerOf(&outcome{err: err}, at), nil
	}
	f, err := e.joinLoad(key, version, !r.left, begun)
	if err != nil {
		return answerOf(&outcome{err: err}, at), nil
	}
	return transport.Answer{}, f
}

// maxHitBytes bounds the values whose TTLs answerHits counts from one time. They fit one write: after
// a write that waits for the peer, the TTLs of further ones would be too long.
const maxHitBytes = 4 * wire.LargeValue

// answerHits is answer for the keys whose records need no closer look: see [transport.Session].
func (e *engine) answerHits(keys []string, answers []transport.Answer) {
	s := e.store
	s.items.Prefetch(keys)
	at := clock.Now()
	var served, bytes int64
	for i, key := range keys {
		rec, expires, ok := s.items.PeekTerms(key, at) // not a use yet: answer may count one
		if !ok || rec.size() > wire.LargeValue || s.classify(rec, expires, at) != plain {
			continue
		}
		if bytes += int64(rec.size()); bytes > maxHitBytes {
			break
		}
		it, a := s.itemOf(rec, expires), &answers[i]
		if a.TTL = it.ttlAt(at); a.TTL > 0 {
			a.Value, a.Hot = it.bytes, e.meter != nil && e.meter.count(e.hash(key))
			s.items.Use(key, at)
			served++
		}
	}
	s.shard(keys[0]).served.Add(served)
}

// ttlAt returns for how long after a time a peer may keep the item. Its copy expires when the item may be
// reloaded. Otherwise the owner would not notice that a key is hot in other processes.
func (it *item) ttlAt(at int64) time.Duration {
	return time.Duration(max(it.reloadAt()-at, 0)).Truncate(time.Millisecond)
}

// answerOf returns an outcome as it travels to a peer at a time.
func answerOf(out *outcome, at int64) transport.Answer {
	a := transport.Answer{Value: out.item.bytes}
	if !out.item.noStore {
		a.TTL = out.item.ttlAt(at)
	}
	err := out.err
	if err == nil {
		err = notFoundError(&out.item)
	}
	if err != nil {
		a.Value = ""
		a.Status, a.Text = statusOf(err)
		if !out.item.notFound {
			a.TTL = 0
		}
	}
	a.Text = wire.Clip(a.Text)
	return a
}

// serveEntries answers a Set, Peek or Push. The peer needs this process to have applied horizon.
func (e *engine) serveEntries(req *wire.Request, horizon invalidation.VersionVector, peer string) *wire.Response {
	p, resp := e.node.protocol(), new(wire.Response)
	if e.guest != nil {
		e.guest.host.makeRoom(e, chargeOf(req))
	}
	switch op := req.GetOp().(type) {
	case *wire.Request_Set:
		if !p.Covers(horizon) {
			p.SyncSoon(peer)
			resp.Status = wire.Status_BEHIND
			return resp
		}
		if p.Fence().IsUp() {
			resp.Status = wire.Status_BEHIND
			return resp
		}
		return e.acceptSet(op.Set, peer)
	case *wire.Request_Peek:
		switch {
		case len(op.Peek.GetKeys()) > wire.MaxKeys:
			resp.Status = wire.Status_BAD_REQUEST
		case !p.Fence().Open(clock.Now()) || !p.Covers(horizon): // now: a pause may have followed the request
			resp.Status = wire.Status_BEHIND
		default:
			e.servePeek(op.Peek, resp)
		}
	case *wire.Request_Push:
		applied, err := invalidation.ParseHorizon(op.Push.GetApplied())
		if err != nil || len(op.Push.GetEntries()) > wire.MaxKeys {
			resp.Status = wire.Status_BAD_REQUEST
			return resp
		}
		// First the tombstones, then the horizon, to which pruning moves them
		// (TestPushDuringPruneBringsNothingBack).
		known := make([]invalidation.VersionVector, len(op.Push.GetEntries()))
		for i, entry := range op.Push.GetEntries() {
			known[i] = e.store.version(wire.String(entry.GetKey()))
		}
		// A process that has not learned yet which keys were invalidated recently accepts no
		// entries.
		if !p.Fence().Open(clock.Now()) || p.Bootstrapping() || !p.CoveredBy(applied) {
			resp.Status = wire.Status_BEHIND
			resp.Sync = &wire.SyncResponse{Applied: p.Watermarks().ToWire()} // for the peer's next attempt
			return resp
		}
		e.servePush(op.Push, known)
		resp.Mark = uint64(clock.Now())
	}
	return resp
}

// chargeOf returns how much the entries of a Set or Push will be charged.
func chargeOf(req *wire.Request) (bytes int64) {
	const each = lru.Overhead + int64(unsafe.Sizeof(record{}))
	if set := req.GetSet(); set != nil {
		return each + int64(len(set.GetKey())+len(set.GetValue()))
	}
	for _, entry := range req.GetPush().GetEntries() {
		bytes += each + int64(len(entry.GetKey())+len(entry.GetValue()))
	}
	return bytes
}

// acceptSet stores the value of a peer's Set, if this node is in the key's preference list and has
// not applied the Set's invalidation, or a later one, before.
func (e *engine) acceptSet(set *wire.Set, peer string) *wire.Response {
	key := wire.String(set.GetKey())
	begun, err := invalidation.ParseBegun(set.GetBegun())
	if err != nil || wire.CheckKey(key) != nil || wire.CheckValue(len(set.GetValue())) != nil || set.GetSeq() == 0 {
		return &wire.Response{Status: wire.Status_BAD_REQUEST}
	}
	if !e.isPreferred(key) {
		return &wire.Response{Status: wire.Status_NOT_OWNER}
	}
	id, p := invalidation.ID{Boot: set.GetBoot(), Seq: set.GetSeq()}, e.node.protocol()
	if !p.Believes(id, peer) {
		return &wire.Response{Status: wire.Status_BEHIND}
	}
	if p.Applied(id) {
		return new(wire.Response)
	}
	it := item{bytes: wire.String(set.GetValue()), size: uint32(len(set.GetValue()))}
	if e.decode != nil {
		it.decoded = new(decoded)
	}
	if ours := e.keepSet(invalidation.NewInvalidation(id, e.name, []string{key}), it, wire.Duration(set.GetTtlMs()), begun); ours != nil {
		return &wire.Response{Status: wire.Status_BEHIND, Sync: &wire.SyncResponse{Applied: ours.ToWire()}}
	}
	return new(wire.Response)
}

func (e *engine) isPreferred(key string) bool {
	return e.ring().prefers(e.hash(key), e.store.preferred, clock.Now())
}

// servePeek answers with the entries in memory that are no copies.
func (e *engine) servePeek(peek *wire.Peek, resp *wire.Response) {
	size := 0
	for i, k := range peek.GetKeys() {
		entry, _ := e.entryFor(wire.String(k), false)
		if entry == nil {
			continue
		}
		if len(entry.GetValue()) > wire.LargeValue && !peek.GetLarge() {
			resp.Answers = append(resp.Answers, &wire.Answer{Index: uint32(i), Status: wire.Status_LARGE})
			continue
		}
		if size += len(entry.GetValue()); size > peekBytes && len(resp.GetAnswers()) > 0 {
			return
		}
		a := &wire.Answer{Index: uint32(i), Value: entry.GetValue(), TtlMs: entry.GetTtlMs(), Version: entry.GetVersion()}
		if entry.GetNotFound() {
			a.Status = wire.Status_NOT_FOUND
		}
		resp.Answers = append(resp.Answers, a)
	}
}

// servePush stores the entries that a peer pushes, as far as this node is in their preference
// lists. known are the tombstones of the keys before the horizon was looked at.
func (e *engine) servePush(push *wire.Push, known []invalidation.VersionVector) {
	// The milliseconds that the push was on its way, by this process's clock: see entryOutbox.call.
	late := max(clock.Now()-int64(push.GetMark())-int64(wire.Duration(push.GetMarkAgeMs())), 0) / int64(time.Millisecond)
	for i, entry := range push.GetEntries() {
		key := wire.String(entry.GetKey())
		if wire.CheckKey(key) != nil || wire.CheckValue(len(entry.GetValue())) != nil ||
			len(entry.GetVersion().GetBoots()) > invalidation.MaxVersions || !e.isPreferred(key) {
			continue
		}
		if entry.GetTtlMs() == 0 {
			e.store.forget(key) // the sender's last load has left no entry
			continue
		}
		it, ok := e.itemFrom(entry.GetValue(), entry.GetTtlMs()-min(entry.GetTtlMs(), uint64(late)), entry.GetNotFound())
		version := invalidation.ParseVersionVector(entry.GetVersion())
		// The invalidation of a Set takes two hops, and its entry one. So the version may be news here.
		if ok && (!version.Covers(known[i]) || !e.store.receive(key, version, it)) {
			e.store.shard(key).staleRejected.Add(1)
		}
	}
}
