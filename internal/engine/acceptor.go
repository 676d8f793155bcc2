package engine

import (
	"math"
	"time"
	"unsafe"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/wire"
	"github.com/peercache/peercache/lru"
)

// entryOverhead is what an entry that is not decoded is charged beside its key and value.
const entryOverhead = lru.Overhead + int(unsafe.Sizeof(record{}))

// An acceptor stores the values that Sets and Pushes bring, unless they are older than an invalidation.
type acceptor struct {
	*part
	replicator *replicator
	makeRoom   func(bytes int) // for entries that are about to be stored in a guest; otherwise nil
}

// acceptSet stores the value of a peer's Set, if this node is in the key's preference list and has
// not applied the Set's invalidation, or a later one, before. The peer needs this process to have applied horizon.
func (a *acceptor) acceptSet(set *wire.Set, horizon invalidation.Summary, peer string) *wire.Response {
	p, key, id := a.cluster.Protocol(), wire.String(set.GetKey()), invalidation.ID{Boot: set.GetBoot(), Seq: set.GetSeq()}
	begun, err := invalidation.ParseBegun(set.GetBegun())
	switch {
	case !p.Covers(horizon):
		p.SyncSoon(peer)
		return &wire.Response{Status: wire.Status_BEHIND}
	case p.Fence().IsUp():
		return &wire.Response{Status: wire.Status_BEHIND}
	case err != nil || wire.CheckKey(key) != nil || wire.CheckValue(len(set.GetValue())) != nil || id.Seq == 0:
		return &wire.Response{Status: wire.Status_BAD_REQUEST}
	case !a.isPreferred(a.ring(), key, clock.Now()):
		return &wire.Response{Status: wire.Status_NOT_OWNER}
	case !p.Believes(id, peer):
		return &wire.Response{Status: wire.Status_BEHIND}
	case p.Applied(id):
		return new(wire.Response)
	}
	if a.makeRoom != nil {
		a.makeRoom(entryOverhead + len(key) + len(set.GetValue()))
	}
	it := a.store.entries.newItem(wire.String(set.GetValue()), false, 0)
	i := invalidation.NewInvalidation(id, a.cfg.Name, []string{key})
	limit := &begun
	if set.GetBegun() == nil { // earlier releases
		limit = nil
	}
	if ours := a.keepSet(i, it, wire.Duration(set.GetTtlMs()), limit); ours != nil {
		return &wire.Response{Status: wire.Status_BEHIND, Sync: &wire.SyncResponse{Applied: ours.ToWire()}}
	}
	a.caches.NotifyLater(i) // the peer may end before it sends the invalidation itself
	return new(wire.Response)
}

// keepSet stores the value of a Set at an owner, applies its invalidation, and replicates it. If begun is not nil,
// it must have all invalidations that are applied to the key. Otherwise keepSet does nothing, and returns those
// that this process knows to have begun: see offer.
//
// Perhaps only an older table has this node in the key's preference list. So the item has ring version 0, which
// makes the next hit check.
func (a *acceptor) keepSet(i *invalidation.Invalidation, it item, ttl time.Duration, begun *invalidation.Summary) (ours invalidation.VersionVector) {
	p, key := a.cluster.Protocol(), i.Keys[0]
	var precedes func(invalidation.VersionVector) bool
	if begun != nil {
		// First the tombstone, then the horizon, to which pruning moves it.
		precedes = func(known invalidation.VersionVector) bool {
			included, ok := p.Includes(*begun, known)
			return ok && len(included[0]) == len(known)
		}
	}
	it.expires = clock.After(clock.Now(), a.cfg.jitteredTTL(ttl))
	if !a.store.put(key, i.ID, &it, precedes) {
		known := a.store.tombstones.version(key)
		return p.Begun().Merge(known).Merge(invalidation.VersionVector{i.ID})
	}
	p.Apply(i) // this keeps the value: the key's tombstone already has the ID
	a.replicator.replicate(key, false)
	return nil
}

// acceptPush stores the entries that a peer pushes, and passes on those of which this node is no holder.
func (a *acceptor) acceptPush(push *wire.Push) *wire.Response {
	p, mover := a.cluster.Protocol(), a.caches.mover
	applied, err := invalidation.ParseSummary(push.GetApplied())
	switch {
	case err != nil || len(push.GetEntries()) > wire.MaxKeys:
		return &wire.Response{Status: wire.Status_BAD_REQUEST}
	case mover.Leaving():
		return &wire.Response{Status: wire.Status_DRAINING}
	case !a.ring().Stage.ServesMemory(): // it empties its caches when it becomes a member
		return &wire.Response{Status: wire.Status_BUSY}
	}
	mover.PeerLeftBehind(push.GetLeftBehind())
	// First the tombstones, then the horizon, to which pruning moves them
	// (TestPushDuringPruneBringsNothingBack).
	known, bytes := make([]invalidation.VersionVector, len(push.GetEntries())), 0
	for i, entry := range push.GetEntries() {
		known[i] = a.store.tombstones.version(wire.String(entry.GetKey()))
		bytes += entryOverhead + len(entry.GetKey()) + len(entry.GetValue())
	}
	sendersToo, coversHorizon := p.Includes(applied, known...)
	// A process that has not learned yet which keys were invalidated recently accepts no entries.
	if !p.Fence().Open(clock.Now()) || p.Bootstrapping() || !coversHorizon {
		return &wire.Response{Status: wire.Status_BEHIND, Sync: &wire.SyncResponse{Applied: p.Watermarks().ToWire()}} // for the next attempt
	}
	if a.makeRoom != nil {
		a.makeRoom(bytes)
	}
	// When the sender read the TTLs, by this process's clock, or earlier: see wire.Push.
	readAt := min(clock.After(int64(push.GetMark()), wire.Duration(push.GetMarkAgeMs())), clock.Now())
	receipt := new(wire.Receipt)
	for i, entry := range push.GetEntries() {
		switch key, before := wire.String(entry.GetKey()), a.heldUntil(entry); {
		case wire.CheckKey(key) != nil || wire.CheckValue(len(entry.GetValue())) != nil ||
			len(entry.GetVersion().GetBoots()) > invalidation.MaxVersions:
		case push.GetHoldersOnly() && !mover.Holds(a.part, key):
			receipt.Declined = append(receipt.Declined, uint32(i))
		case entry.GetTtlMs() == 0:
			a.store.entries.forget(key) // the sender's last load has left no entry
		case !a.acceptEntry(entry, known[i], sendersToo[i], readAt):
			receipt.Dropped++
		case !mover.Holds(a.part, key): // now: if the ring has just changed, its sweep may have passed the key
			a.entrust(key)
			mover.PassOn(a.part, key)
		case a.heldUntil(entry) != before:
			mover.Spread(a.part, entry)
		}
	}
	return &wire.Response{Mark: uint64(clock.Now()), Receipt: receipt}
}

// heldUntil returns the expiry of this process's own entry for the key of a pushed one. It is 0 if there is none, or
// if the sender names no holders. So it changes when an entry is stored that may have to be spread.
func (a *acceptor) heldUntil(entry *wire.Entry) int64 {
	if entry.GetHolders() == 0 {
		return 0
	}
	if it, ok := a.store.entries.fresh(wire.String(entry.GetKey())); ok && !it.copied {
		return it.expires
	}
	return 0
}

// acceptEntry stores an entry whose TTL counts from readAt, unless it is outdated. It returns false if there is no room
// for it. known is the key's tombstone from before the horizon was looked at, and applied is the part of it that the
// sender had applied before it read the entry.
func (a *acceptor) acceptEntry(entry *wire.Entry, known, applied invalidation.VersionVector, readAt int64) bool {
	m, key, at := a.store.entries, wire.String(entry.GetKey()), clock.Now()
	it := m.newItem(wire.String(entry.GetValue()), entry.GetNotFound(), clock.After(readAt, min(wire.Duration(entry.GetTtlMs()), a.cfg.MaxTTL)))
	heat := int(min(entry.GetHeat(), math.MaxInt16)) - 1
	switch {
	case it.expires <= at:
		return true
	case heat >= 0 && !m.lru.MakeRoom(key, it.charge(), heat, at):
		return false
	}
	// The invalidation of a Set takes two hops, and its entry one. So the version may be news here.
	version := invalidation.ParseVersionVector(entry.GetVersion())
	// The sender may have pruned a tombstone that this process still has, because it learned of it later
	// (TestReplicaThatLearnedLateAcceptsEntries). Its watermarks show that the entry is newer.
	version = version.Merge(applied)
	if version.Covers(known) && a.store.receive(key, version, &it) {
		m.lru.Warm(key, heat)
	} else {
		a.store.shards.of(key).staleRejected.Add(1)
	}
	return true
}
