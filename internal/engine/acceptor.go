package engine

import (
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
func (a *acceptor) acceptSet(set *wire.Set, horizon invalidation.VersionVector, peer string) *wire.Response {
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
	if ours := a.keepSet(invalidation.NewInvalidation(id, a.cfg.Name, []string{key}), it, wire.Duration(set.GetTtlMs()), begun); ours != nil {
		return &wire.Response{Status: wire.Status_BEHIND, Sync: &wire.SyncResponse{Applied: ours.ToWire()}}
	}
	return new(wire.Response)
}

// keepSet stores the value of a Set at an owner, applies its invalidation, and replicates it. If begun is not nil,
// it must have all invalidations that are applied to the key. Otherwise keepSet does nothing, and returns those
// that this process knows to have begun: see offer.
//
// Perhaps only an older table has this node in the key's preference list. So the item has ring version 0, which
// makes the next hit check.
func (a *acceptor) keepSet(i *invalidation.Invalidation, it item, ttl time.Duration, begun invalidation.VersionVector) (ours invalidation.VersionVector) {
	p, key := a.cluster.Protocol(), i.Keys[0]
	var precedes func(invalidation.VersionVector) bool
	if begun != nil {
		// First the tombstone, then the horizon, to which pruning moves it.
		precedes = func(known invalidation.VersionVector) bool { return begun.Covers(known) && p.CoveredBy(begun) }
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

// acceptPush stores the entries that a peer pushes, as far as this node is in their preference lists.
func (a *acceptor) acceptPush(push *wire.Push) *wire.Response {
	p := a.cluster.Protocol()
	applied, err := invalidation.ParseHorizon(push.GetApplied())
	if err != nil || len(push.GetEntries()) > wire.MaxKeys {
		return &wire.Response{Status: wire.Status_BAD_REQUEST}
	}
	// First the tombstones, then the horizon, to which pruning moves them
	// (TestPushDuringPruneBringsNothingBack).
	known, bytes := make([]invalidation.VersionVector, len(push.GetEntries())), 0
	for i, entry := range push.GetEntries() {
		known[i] = a.store.tombstones.version(wire.String(entry.GetKey()))
		bytes += entryOverhead + len(entry.GetKey()) + len(entry.GetValue())
	}
	// A process that has not learned yet which keys were invalidated recently accepts no entries.
	if !p.Fence().Open(clock.Now()) || p.Bootstrapping() || !p.CoveredBy(applied) {
		return &wire.Response{Status: wire.Status_BEHIND, Sync: &wire.SyncResponse{Applied: p.Watermarks().ToWire()}} // for the next attempt
	}
	if a.makeRoom != nil {
		a.makeRoom(bytes)
	}
	// The milliseconds that the push was on its way, by this process's clock: see wire.Push.
	late := max(clock.Now()-int64(push.GetMark())-int64(wire.Duration(push.GetMarkAgeMs())), 0) / int64(time.Millisecond)
	for i, entry := range push.GetEntries() {
		a.acceptEntry(entry, known[i], applied, uint64(late))
	}
	return &wire.Response{Mark: uint64(clock.Now())}
}

// acceptEntry stores an entry that was on its way for some milliseconds. known is the key's tombstone from before the
// horizon was looked at, and applied are the sender's watermarks from before it read the entry.
func (a *acceptor) acceptEntry(entry *wire.Entry, known, applied invalidation.VersionVector, late uint64) {
	key := wire.String(entry.GetKey())
	switch {
	case wire.CheckKey(key) != nil || wire.CheckValue(len(entry.GetValue())) != nil ||
		len(entry.GetVersion().GetBoots()) > invalidation.MaxVersions || !a.isPreferred(a.ring(), key, clock.Now()):
	case entry.GetTtlMs() == 0:
		a.store.entries.forget(key) // the sender's last load has left no entry
	case entry.GetTtlMs() > late:
		// The invalidation of a Set takes two hops, and its entry one. So the version may be news here.
		version := invalidation.ParseVersionVector(entry.GetVersion())
		it := a.itemFrom(entry.GetValue(), entry.GetTtlMs()-late, entry.GetNotFound())
		// The sender may have pruned a tombstone that this process still has, because it learned of it later
		// (TestReplicaThatLearnedLateAcceptsEntries). Its watermarks show that the entry is newer.
		for _, id := range known {
			if applied.Of(id.Boot) >= id.Seq {
				version = version.Merge(invalidation.VersionVector{id})
			}
		}
		if !version.Covers(known) || !a.store.receive(key, version, &it) {
			a.store.shards.of(key).staleRejected.Add(1)
		}
	}
}
