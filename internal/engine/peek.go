package engine

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/ring"
	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/wire"
)

// A Peek asks a peer for the entries in its memory, and causes no load there. A load asks the previous owners of its key in
// this way, a hedged request asks a replica, and Lookup asks the owner, or the next one. This file has both sides.

const (
	// peekTimeout bounds how long a load waits for previous owners, in addition to the way there and back. They answer within a
	// millisecond, or are busy.
	peekTimeout = 50 * time.Millisecond

	// lastChancePeekTimeout takes its place where the Get would otherwise miss: see isLastChance. A previous owner is
	// busy with its handoff, and a CPU limit stops it for up to 100 ms. A dial waits as long for a silent peer.
	lastChancePeekTimeout = 250 * time.Millisecond

	// maxPeekBytes bounds the answer to a Peek. Entries beyond it are loaded.
	maxPeekBytes = 8 << 20

	// maxPeekedKeyBytes bounds the keys for which one caller asks one peer. The others are loaded or fetched. A gigabit link could not
	// carry more within peekTimeout, and they would fill the connection's queue, which then refuses Gets
	// (TestCallsWithManyLongKeysAreSplit in the full tier).
	maxPeekedKeyBytes = 8 << 20
)

// peekAll asks peers for the entries of calls, all at the same time, and ends the calls for which a peer has a fresh one.
// For a load, it stores a stale one.
func (n *namedStore) peekAll(byPeer map[string][]*store.Call) {
	type found struct {
		calls   []*store.Call
		answers []*wire.Answer
	}
	results := make(chan found)
	waiting := 0
	now := clock.Now()
	for peer, calls := range byPeer {
		until, keyBytes := clock.After(now, n.peekTimeoutOf(calls)+n.cluster.RoundTrip(peer)), 0
		for chunk := range wire.Chunks(calls, (*store.Call).Key) {
			if keyBytes >= maxPeekedKeyBytes {
				break
			}
			peek := &wire.Peek{Keys: make([][]byte, len(chunk))}
			for i, c := range chunk {
				peek.Keys[i], keyBytes = wire.Bytes(c.Key()), keyBytes+len(c.Key())
				peek.Stale = peek.GetStale() || c.IsLoad() && n.cfg.StaleFor > 0
			}
			if n.cluster.Go(func() {
				answers, _ := n.peek(n.cluster.Lifetime(), peer, peek, until) // after an error the keys are loaded or fetched
				if !n.CanReload() {
					answers = append(answers, n.peekAgainAtUnproven(peer, chunk, answers, until)...)
				}
				results <- found{chunk, answers}
			}) {
				waiting++
			}
		}
	}
	for range waiting {
		r := <-results
		for _, a := range r.answers {
			n.endWithPeeked(r.calls[a.GetIndex()], a)
		}
	}
}

// peekTimeoutOf returns how long calls wait for one peer. A caller keeps half of its time, in which it may read the
// origin after a miss (TestSlowMemberFailsNoMissOfOtherOwnersAfterJoin).
func (n *namedStore) peekTimeoutOf(calls []*store.Call) time.Duration {
	i := slices.IndexFunc(calls, n.isLastChance)
	if i < 0 {
		return peekTimeout
	}
	return min(max(patienceForPeer(calls[i])/2, peekTimeout), lastChancePeekTimeout)
}

// peekAgainAtUnproven returns second answers for the loads whose first answers the store will not accept.
//
// A new process learns of earlier Sets late, and so keeps their tombstones longer than the peer does. The peer's entry
// then no longer names its own Set, and looks outdated. If no load can replace the entry, this process asks as a Lookup
// does, and the peer confirms that it has applied the tombstone (TestNewOwnerFindsValuesThatWereSetBeforeItJoined).
func (n *namedStore) peekAgainAtUnproven(peer string, calls []*store.Call, first []*wire.Answer, until int64) []*wire.Answer {
	isProven := func(a *wire.Answer) bool {
		return invalidation.ParseVersionVector(a.GetVersion()).Covers(calls[a.GetIndex()].MinVersion())
	}
	var keys [][]byte
	var indexes []uint32 // of their calls
	var required invalidation.VersionVector
	for _, a := range first {
		if c := calls[a.GetIndex()]; c.IsLoad() && !isProven(a) && len(keys) < len(calls) {
			keys = append(keys, wire.Bytes(c.Key()))
			indexes = append(indexes, a.GetIndex())
			required = required.Merge(c.MinVersion())
		}
	}
	if len(keys) == 0 {
		return nil
	}
	required, _ = required.Truncate() // the other keys miss, as they do after an error
	second, _ := n.peek(n.cluster.Lifetime(), peer, &wire.Peek{Keys: keys, Applied: required.ToWire()}, until)
	for _, a := range second {
		a.Index = indexes[a.GetIndex()]
		if isProven(a) { // the invalidations of the other keys must not enter this key's tombstone
			a.Version = calls[a.GetIndex()].MinVersion().ToWire()
		}
	}
	return second
}

// endWithPeeked ends a call with a peer's entry, unless that is outdated. It only stores a stale entry.
func (n *namedStore) endWithPeeked(c *store.Call, a *wire.Answer) {
	if a.GetTtlMs() == 0 && (a.GetStaleMs() == 0 || !c.IsLoad()) {
		return // releases up to v0.2.0 do not say for how long a value has been stale
	}
	r := store.Result{Entry: n.entryOfPeek(a), CameAt: clock.Now(), Counter: &n.counters.mine().hedgeWins}
	if c.IsLoad() {
		r.Counter = &n.counters.mine().handoffHits
	}
	proof := store.PeekProof(c, invalidation.ParseVersionVector(a.GetVersion()))
	if n.store.Accept(c.Key(), &r, &proof) == store.Accepted && c.IsLoad() {
		n.replicate(c.Key(), false)
	}
}

func (n *namedStore) entryOfPeek(a *wire.Answer) store.Entry {
	return n.entryFromMemoryOfPeer(a, a.GetStatus() == wire.Status_NOT_FOUND, clock.Now())
}

// lookUp returns the entry of a key from this process's memory, or from the owner's if this process has only a copy or nothing.
// The entry may be stale. It starts no load, and stores nothing.
func (m *missPath) lookUp(ctx context.Context, key string) (e store.Entry, ok bool, err error) {
	if err := wire.CheckKey(key); err != nil {
		return e, false, err
	}
	if err := ctx.Err(); err != nil {
		return e, false, err
	}
	if m.store.IsClosed() {
		return e, false, store.ErrClosed
	}
	m.waitForFence(ctx)
	r := m.refreshRing(ctx)
	if r.Stage.ServesMemory() {
		e, _, ok = m.store.Look(key, clock.Now())
	}
	owner := r.Owner(m.Hash(key))
	if ok && e.IsHeld() || owner == ring.NoOwner || r.IsSelf(owner) {
		return e, ok, nil
	}
	ctx, stop := m.untilClose(ctx)
	defer stop()
	theirs, found, err := m.lookUpAtOwners(ctx, r, key)
	if m.store.IsClosed() {
		return store.Entry{}, false, store.ErrClosed
	}
	if !found && ctx.Err() == nil {
		if e, ok := m.store.Peek(key); ok { // again: the copy may have expired meanwhile
			return e, true, nil
		}
	}
	return theirs, found, err
}

// lookUpAtOwners returns the entry of a key in the memory of its first owner. If that owner does not respond or has left, it asks the
// next one, which has a replica, or has loaded the key or taken a Set in the first one's place. If that fails too, the error is
// that of the first.
func (n *namedStore) lookUpAtOwners(ctx context.Context, r *ring.Ring, key string) (e store.Entry, ok bool, err error) {
	var silent error
	for _, owner := range r.Owners(n.Hash(key), maxAttempts) {
		if r.IsSelf(owner) {
			e, _, ok = n.store.Look(key, clock.Now())
			return e, ok && e.IsHeld(), nil
		}
		e, ok, err = n.lookUpAt(ctx, owner, key)
		switch {
		case err == nil:
			return e, ok, nil
		case ctx.Err() != nil:
			return e, false, ctx.Err()
		case silent == nil && !wire.HasLeft(err):
			silent = n.cfg.Errors.Peer(owner, strings.Clone(key), err) // the error outlives the caller's key, which may be on its stack
		}
	}
	return e, false, silent
}

// lookUpAt returns the entry of a key in the memory of an owner. A refusal is no error, unless the owner has left.
func (n *namedStore) lookUpAt(ctx context.Context, owner, key string) (e store.Entry, ok bool, err error) {
	required, keyBytes := n.store.Version(key), []byte(key)
	peek := &wire.Peek{Keys: [][]byte{keyBytes}, Stale: true, Applied: required.ToWire()}
	answers, err := n.peek(ctx, owner, peek, clock.After(clock.Now(), fetchMargin))
	_, refused := errors.AsType[*wire.RefusedError](err)
	switch {
	case err != nil && (!refused || wire.HasLeft(err)):
		return e, false, err
	case len(answers) == 0:
		return e, false, nil
	}
	r := store.Result{Entry: n.entryOfPeek(answers[0])}
	r.Entry.MakeTransient()
	proof := store.LookupProof(required, invalidation.ParseVersionVector(answers[0].GetVersion()))
	return r.Entry, n.store.Accept(wire.String(keyBytes), &r, &proof) == store.Accepted, nil
}

// peek returns the entries that a peer has, with their indexes in the request. It asks for large values in a request of their
// own, so that they do not delay the others.
func (n *namedStore) peek(ctx context.Context, peer string, peek *wire.Peek, until int64) (entries []*wire.Answer, err error) {
	start := clock.Now()
	resp, err := n.request(ctx, peer, &wire.Request{Op: &wire.Request_Peek{Peek: peek}}, time.Duration(until-start))
	took := ceilMs(clock.Now() - start) // the peer may have read the TTLs at any time since
	large := &wire.Peek{Large: true, Stale: peek.GetStale(), Applied: peek.GetApplied()}
	var indexes []uint32 // of the keys of large
	for _, a := range resp.GetAnswers() {
		if int64(a.GetIndex()) >= int64(len(peek.GetKeys())) || len(a.GetValue()) > wire.MaxValue ||
			len(a.GetVersion().GetBoots()) > invalidation.MaxVersions {
			continue
		}
		switch a.GetStatus() {
		case wire.Status_OK, wire.Status_NOT_FOUND:
			makeOlder(a, took)
			entries = append(entries, a)
		case wire.Status_LARGE:
			large.Keys, indexes = append(large.Keys, peek.GetKeys()[a.GetIndex()]), append(indexes, a.GetIndex())
		}
	}
	if len(indexes) == 0 || peek.GetLarge() {
		return entries, err
	}
	start = clock.Now()
	more, err := n.peek(ctx, peer, large, until)
	for _, a := range entries { // which have waited for the large ones
		makeOlder(a, ceilMs(clock.Now()-start))
	}
	for _, a := range more {
		a.Index = indexes[a.GetIndex()]
	}
	return append(entries, more...), err
}

// makeOlder changes the times of an answer for ms milliseconds that have passed. A fresh entry may become stale.
func makeOlder(a *wire.Answer, ms uint64) {
	switch ttl := a.GetTtlMs(); {
	case ttl > ms:
		a.TtlMs -= ms
	case ttl > 0:
		a.TtlMs, a.StaleMs = 0, ms-ttl+1
	case a.GetStaleMs() > 0:
		a.StaleMs = max(a.GetStaleMs(), a.GetStaleMs()+ms) // a peer's number may overflow
	}
}

// ceilMs returns nanoseconds as milliseconds, rounded up: an entry must not outlive that of its sender.
func ceilMs(ns int64) uint64 {
	return uint64((max(ns, 0) + int64(time.Millisecond) - 1) / int64(time.Millisecond))
}

// answerPeek answers a peer with the entries in memory that are no copies.
func (n *namedStore) answerPeek(peek *wire.Peek) *wire.Response {
	if len(peek.GetKeys()) > wire.MaxKeys || len(peek.GetApplied().GetBoots()) > invalidation.MaxVersions {
		return &wire.Response{Status: wire.Status_BAD_REQUEST}
	}
	// If this process has applied all that a Lookup names, its entries are newer than that, even if their tombstones are pruned.
	required := invalidation.ParseVersionVector(peek.GetApplied())
	hasRequired := required != nil && n.cluster.Protocol().AppliedAll(required)
	resp, size := new(wire.Response), 0
	for i, key := range peek.GetKeys() {
		exported, ok := n.store.Export(wire.String(key))
		if !ok || exported.Entry.IsCopy() {
			continue
		}
		entry := n.toWire(key, &exported)
		if entry == nil || entry.IsStale() && !peek.GetStale() {
			continue
		}
		if len(entry.GetValue()) > wire.LargeValue && !peek.GetLarge() {
			resp.Answers = append(resp.Answers, &wire.Answer{Index: uint32(i), Status: wire.Status_LARGE})
			continue
		}
		if size += len(entry.GetValue()); size > maxPeekBytes && len(resp.GetAnswers()) > 0 {
			break
		}
		a := &wire.Answer{
			Index: uint32(i), Value: entry.GetValue(), Version: entry.GetVersion(),
			TtlMs: entry.GetTtlMs(), StaleMs: entry.GetStaleMs(), Provisional: entry.GetProvisional(), FromSet: entry.GetFromSet(),
		}
		if hasRequired {
			a.Version = peek.GetApplied()
		}
		if entry.GetNotFound() {
			a.Status = wire.Status_NOT_FOUND
		}
		resp.Answers = append(resp.Answers, a)
	}
	return resp
}
