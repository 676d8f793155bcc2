package engine

import (
	"context"
	"iter"
	"slices"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/handoff"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/ring"
	"github.com/peercache/peercache/internal/wire"
)

// A part is the store of a cache on a node, or that of one of its guests, with its name in the cluster. It implements
// [handoff.Cache].
type part struct {
	cfg     *Config // of a guest, a copy with its fingerprint and without functions of the user's
	store   *store
	cluster Cluster
	caches  *Caches
	guest   *guest // nil in the cache's own part
}

func newPart(cfg *Config, caches *Caches) *part {
	return &part{cfg: cfg, store: newStore(cfg, caches.cluster), cluster: caches.cluster, caches: caches}
}

// applyRecent applies recent invalidations to a new store: entries that peers hand off may be older.
func (p *part) applyRecent() {
	for _, i := range p.cluster.Protocol().Recent(p.cfg.Name) {
		p.store.entries.changes.addPast(i)
		p.store.apply(i)
	}
}

func (p *part) ring() *ring.Ring       { return p.store.entries.rings.Load() }
func (p *part) Hash(key string) uint64 { return p.store.entries.hash(key) }
func (p *part) Replicas() int          { return p.cfg.Replicas }
func (p *part) Len() int               { return p.store.entries.lru.MajorLen() }

// isPreferred reports whether this process is in the preference list of a key.
func (p *part) isPreferred(r *ring.Ring, key string, at int64) bool {
	return r.Prefers(p.Hash(key), ring.Preferred(p.cfg.Replicas), at)
}

// holders returns the owner of a key and its replicas.
func (p *part) holders(r *ring.Ring, key string) []string {
	return r.Owners(p.Hash(key), 1+p.cfg.Replicas)
}

// otherHolders returns those of them that are healthy peers.
func (p *part) otherHolders(r *ring.Ring, key string) []string {
	return slices.DeleteFunc(p.holders(r, key), func(peer string) bool { return r.IsSelf(peer) || !p.cluster.Healthy(peer) })
}

// Request sends a peer a request about this cache.
func (p *part) Request(peer string, req *wire.Request, timeout time.Duration) (*wire.Response, error) {
	return p.requestWithin(p.cluster.Lifetime(), peer, req, timeout)
}

func (p *part) Push(ctx context.Context, peer string, push *wire.Push, timeout time.Duration) (*wire.Response, error) {
	if p.guest != nil {
		push.Guest = &wire.Guest{Users: p.guest.userList()}
	}
	return p.requestWithin(ctx, peer, &wire.Request{Op: &wire.Request_Push{Push: push}}, timeout)
}

func (p *part) requestWithin(ctx context.Context, peer string, req *wire.Request, timeout time.Duration) (*wire.Response, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	req.Cache, req.Fingerprint = p.cfg.Name, p.cfg.Fingerprint
	return p.cluster.Request(ctx, peer, req)
}

func (p *part) Entries(minHeat int) iter.Seq2[string, int] {
	return func(yield func(string, int) bool) {
		for e, heat := range p.store.entries.lru.Hot(minHeat, clock.Now()) {
			if it := e.Value.item(e.Terms.Expires, p.cfg); it.custody != retired && !yield(e.Key, heat) {
				return
			}
		}
	}
}

func (p *part) Copies() iter.Seq[string] {
	return func(yield func(string) bool) {
		for key, rec := range p.store.entries.lru.All(clock.Now()) {
			if rec.has(copiedRecord) && !yield(key) {
				return
			}
		}
	}
}

func (p *part) Export(key string, why handoff.Reason) *wire.Entry {
	entry, it, stale := p.entry(key)
	switch {
	case entry == nil && why == handoff.Replaced && !p.store.entries.has(key):
		return &wire.Entry{Key: wire.Bytes(key)}
	case entry == nil, stale, entry.GetTtlMs() == 0:
		return nil
	case it.copied && (why != handoff.Rescued || !p.store.entries.fence.Open(clock.Now())):
		return nil
	}
	return entry
}

// entry returns the item of a key, and how it travels. That is nil if there is none. A copy counts until the expiry
// at its owner.
func (p *part) entry(key string) (_ *wire.Entry, it item, stale bool) {
	version := p.store.tombstones.version(key) // first: a later invalidation would have removed the item
	if protocol := p.cluster.Protocol(); !protocol.AppliedAll(version) {
		// A hint does not count: the item may be made of another key that the same invalidation removes. The entry
		// travels all the same, because the invalidation may never arrive (TestHintOfOwnerStopsNoReplication).
		version = slices.DeleteFunc(slices.Clone(version), func(id invalidation.ID) bool { return !protocol.Applied(id) })
	}
	at := clock.Now()
	it, stale, ok := p.store.entries.lookAlsoAtDoubted(key, at) // a peer that gets it is a peer again
	if !ok && !it.copied {
		return nil, it, false
	}
	return &wire.Entry{
		Key: wire.Bytes(key), Value: wire.Bytes(it.bytes), TtlMs: uint64(max(it.expires-at, 0) / int64(time.Millisecond)),
		NotFound: it.notFound, Version: version.ToWire(),
	}, it, stale
}

// itemFrom returns an item of a value from another process's memory, for the rest of its TTL.
func (p *part) itemFrom(value []byte, ttlMs uint64, notFound bool) item {
	return p.store.entries.newItem(wire.String(value), notFound, clock.After(clock.Now(), min(wire.Duration(ttlMs), p.cfg.MaxTTL)))
}

func (p *part) Delivered(n int) { p.store.shards.all[0].handedOff.Add(int64(n)) }

// Demote keeps the copy for a moment even if CopyTTL keeps none: a peer may have asked the owner just before.
func (p *part) Demote(entry *wire.Entry, still func() bool) {
	m, key, at := p.store.entries, wire.String(entry.GetKey()), clock.Now()
	sh := p.store.shards.of(key)
	sh.mu.Lock()
	defer sh.mu.Unlock()
	if !still() {
		return
	}
	same := false
	fits := m.update(key, at, func(it *item) {
		if same = isExported(it, entry); same {
			it.asCopy(clock.After(at, p.cfg.fallbackTTL()))
		}
	})
	if same && !fits {
		m.forget(key)
	}
}

func (p *part) Retire(entry *wire.Entry) {
	p.store.entries.update(wire.String(entry.GetKey()), clock.Now(), func(it *item) {
		if isExported(it, entry) {
			it.custody = retired
		}
	})
}

// entrust notes that this process keeps the item of a key in place of its holders.
func (p *part) entrust(key string) {
	p.store.entries.update(key, clock.Now(), func(it *item) { it.custody = entrusted })
}

// isExported reports whether an item is no copy, and still has the value that was sent.
func isExported(it *item, entry *wire.Entry) bool {
	return !it.copied && !it.isFailure() && entry.GetTtlMs() > 0 && it.notFound == entry.GetNotFound() && it.bytes == wire.String(entry.GetValue())
}

// Adopt makes a copy an entry, for the TTL that its dead owner has named.
func (p *part) Adopt(key string) {
	p.store.entries.update(key, clock.Now(), func(it *item) {
		if it.copied {
			it.copied, it.lead = false, 0
			it.ring = 0 // the next hit checks whether this process is to keep it
		}
	})
}
