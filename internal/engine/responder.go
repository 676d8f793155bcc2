package engine

import (
	"strings"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

const (
	// maxHitBytes bounds the values whose TTLs answerHits counts from one time. They fit one write: after
	// a write that waits for the peer, the TTLs of further ones would be too long.
	maxHitBytes = 4 * wire.LargeValue

	// peekBytes bounds the answer to a Peek. Entries beyond it are loaded.
	peekBytes = 8 << 20
)

// A responder answers peers for a cache, or for one of its guests. It gives the answers that need only memory itself.
type responder struct {
	*part
	gets     getServer
	acceptor *acceptor
}

// A getServer answers the Gets of peers: a server for a cache, or a guest. If hinted is set, the answers have no
// TTL.
type getServer interface {
	serveGet(q *transport.Get, r transport.Reply, hinted bool)
}

// answerHits answers the keys whose records need no closer look: see [transport.Session].
func (r *responder) answerHits(keys []string, answers []transport.Answer) {
	m := r.store.entries
	m.lru.Prefetch(keys)
	at := clock.Now()
	var served, bytes int64
	for i, key := range keys {
		rec, dropAt, ok := m.lru.PeekTerms(key, at) // not a use yet: a Get may count one
		if !ok || rec.size() > wire.LargeValue || !m.isPlain(rec, dropAt, at) {
			continue
		}
		if bytes += int64(rec.size()); bytes > maxHitBytes {
			break
		}
		it, a := rec.item(dropAt, r.cfg), &answers[i]
		if a.TTL = it.ttlAt(at); a.TTL > 0 {
			a.Value = it.bytes
			m.lru.Use(key, at)
			served++
		}
	}
	r.store.shards.of(keys[0]).served.Add(served)
}

// takeHints applies the minimum versions of a request to their keys. It reports whether one of them names an
// invalidation that has not arrived here.
//
// That is only a hint. The invalidation may remove other keys too, of whose old values the loader would make the
// new value (TestRemoveLeavesNothingMadeOfRemovedKey). So the caller has to catch up with the peer first.
func (r *responder) takeHints(q *transport.Get) (missed bool) {
	for _, m := range q.MinVersions {
		if int64(m.GetIndex()) >= int64(len(q.Keys)) || len(m.GetVersion().GetBoots()) > invalidation.MaxVersions {
			continue
		}
		key, version := wire.String(q.Keys[m.GetIndex()]), invalidation.ParseVersionVector(m.GetVersion())
		if wire.CheckKey(key) != nil || r.cluster.Protocol().AppliedAll(version) {
			continue
		}
		missed = true
		if r.store.invalidate(strings.Clone(key), version) {
			r.store.shards.of(key).lateInvalidations.Add(1)
		}
	}
	return missed
}

// servePeek answers with the entries in memory that are no copies. The peer needs this process to have applied
// horizon.
func (r *responder) servePeek(peek *wire.Peek, horizon invalidation.Summary) *wire.Response {
	p, resp := r.cluster.Protocol(), new(wire.Response)
	switch {
	case len(peek.GetKeys()) > wire.MaxKeys || len(peek.GetApplied().GetBoots()) > invalidation.MaxVersions:
		return &wire.Response{Status: wire.Status_BAD_REQUEST}
	case !p.Fence().Open(clock.Now()) || !p.Covers(horizon): // now: a pause may have followed the request
		return &wire.Response{Status: wire.Status_BEHIND}
	}
	applied := invalidation.ParseVersionVector(peek.GetApplied())
	if !p.AppliedAll(applied) {
		applied = nil
	}
	size := 0
	for i, key := range peek.GetKeys() {
		entry, it, stale := r.entry(wire.String(key))
		if entry == nil || it.copied || (stale || entry.GetTtlMs() == 0) && !peek.GetStale() {
			continue
		}
		if len(entry.GetValue()) > wire.LargeValue && !peek.GetLarge() {
			resp.Answers = append(resp.Answers, &wire.Answer{Index: uint32(i), Status: wire.Status_LARGE})
			continue
		}
		if size += len(entry.GetValue()); size > peekBytes && len(resp.GetAnswers()) > 0 {
			break
		}
		a := &wire.Answer{Index: uint32(i), Value: entry.GetValue(), TtlMs: entry.GetTtlMs(), Version: entry.GetVersion()}
		if applied != nil { // whose tombstones may be pruned here
			a.Version = peek.GetApplied()
		}
		if entry.GetNotFound() {
			a.Status = wire.Status_NOT_FOUND
		}
		resp.Answers = append(resp.Answers, a)
	}
	return resp
}

// answerFromMemory is the beginning of each answer to a peer's Get. It returns the item of the key if there is one, or
// reports that it has answered.
func answerFromMemory(p *part, q *transport.Get, key string, at int64, dst *transport.Answer) (it item, stale, ok, answered bool) {
	if err := wire.CheckKey(key); err != nil {
		*dst = transport.Answer{Status: wire.Status_BAD_REQUEST, Text: err.Error()}
		return it, false, false, true
	}
	p.store.shards.of(key).served.Add(1)
	it, stale, ok = p.store.entries.use(key, at)
	switch {
	case !q.CachedOnly: // which only processes of earlier releases ask for
		return it, stale, ok, false
	case !ok || stale && !q.Stale:
		*dst = transport.Answer{Status: wire.Status_NOT_OWNER}
	default:
		if !it.copied { // a Lookup learns the whole TTL
			it.lead = 0
		}
		*dst = (&outcome{item: it}).answer(p.cfg.Errors, at)
	}
	return it, stale, ok, true
}

// reply sends the answer to the i-th key.
func reply(r transport.Reply, i int, a transport.Answer, hinted bool) {
	if hinted {
		a.TTL = 0
	}
	r.Answer(i, a)
}
