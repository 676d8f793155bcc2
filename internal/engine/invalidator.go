package engine

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/wire"
)

// An Invalidator runs Set, Remove, RemovePrefix and Clear. Each one draws an invalidation, applies it in this process,
// and makes all others apply it (package invalidation). If some do not acknowledge it in time, the error is an
// [*invalidation.UnacknowledgedError]. The caller has checked the keys.
type Invalidator struct {
	cfg      *Config
	store    *store
	notifier notifier
	acceptor *acceptor // nil in a cache without a node
}

// Remove drops keys in all processes.
func (v *Invalidator) Remove(ctx context.Context, keys []string) error {
	if v.store.shards.closed.Load() {
		return ErrClosed
	}
	if len(keys) == 0 {
		return nil
	}
	p := v.protocol(ctx)
	if p == nil {
		for chunk := range slices.Chunk(keys, wire.MaxKeys) { // so that other calls wait for no more
			v.store.remove(chunk, nil)
		}
		v.notifier.notify(keys, "")
		return nil
	}
	known, deadline := p.Recipients(), ackDeadline()
	var list []*invalidation.Invalidation
	for chunk := range slices.Chunk(keys, wire.MaxKeys) {
		i := p.Draw(v.cfg.Name, chunk)
		p.Apply(i)
		list = append(list, i)
	}
	return p.Publish(ctx, known, list, deadline)
}

// RemovePrefix drops all keys that begin with prefix in all processes, or everything if that is "".
func (v *Invalidator) RemovePrefix(ctx context.Context, prefix string) error {
	if v.store.shards.closed.Load() {
		return ErrClosed
	}
	p := v.protocol(ctx)
	if p == nil {
		v.store.removePrefix(prefix, invalidation.ID{})
		v.notifier.notify(nil, prefix)
		return nil
	}
	known, deadline := p.Recipients(), ackDeadline()
	i := p.Draw(v.cfg.Name, nil)
	i.Prefix = strings.Clone(prefix)
	p.Apply(i)
	return p.Publish(ctx, known, []*invalidation.Invalidation{i}, deadline)
}

// Set stores a value at the key's owner and makes all others drop theirs.
func (v *Invalidator) Set(ctx context.Context, key string, value Value, ttl time.Duration) error {
	if v.store.shards.closed.Load() {
		return ErrClosed
	}
	if v.protocol(ctx) != nil {
		return runOffer(ctx, v.acceptor, key, value, ttl)
	}
	at := clock.Now()
	it := v.store.entries.itemOf(value, clock.After(at, v.cfg.jitteredTTL(ttl)))
	if v.acceptor != nil { // a node that has left keeps the item no longer than a copy
		it.ring = v.acceptor.ring().Version
		it.asCopy(clock.After(at, v.cfg.copyTTL()))
	}
	v.store.set(key, &it, at)
	if v.cfg.OnInvalidate != nil { // otherwise a Set allocates nothing
		v.notifier.notify([]string{key}, "")
	}
	return nil
}

// protocol returns the protocol that makes other processes apply invalidations. It is nil if the cache
// is not shared: it has no node, or the node has left and was the last.
func (v *Invalidator) protocol(ctx context.Context) *invalidation.Protocol {
	if v.acceptor == nil || !v.acceptor.ring().Stage.KeepsFullTTL() {
		return nil
	}
	cluster := v.acceptor.cluster
	cluster.ExpectJoin()
	cluster.Refresh(ctx)
	return cluster.Protocol()
}

func ackDeadline() int64 { return clock.After(clock.Now(), invalidation.AckTimeout) }
