package peercache

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// Set, Remove, RemovePrefix and Clear. Each one draws an invalidation, applies it in this process, and makes
// all others apply it (package invalidation).

// shared returns the protocol that makes other processes apply invalidations. It is nil if the cache
// is not shared: it has no node, or the node has left and was the last.
func (e *engine) shared(ctx context.Context) *invalidation.Protocol {
	if r := e.ring(); r == nil || r.left {
		return nil
	}
	e.opts.Node.expectJoin()
	e.node.refresh(ctx)
	return e.node.protocol()
}

// remove drops keys in all processes.
func (e *engine) remove(ctx context.Context, keys []string) error {
	if e.closed.Load() {
		return ErrClosed
	}
	var bad []error
	keys = slices.DeleteFunc(slices.Clone(keys), func(key string) bool {
		err := wire.CheckKey(key)
		if err != nil {
			bad = append(bad, fmt.Errorf("%w (in Remove of %s)", err, wire.Quote(key)))
		}
		return err != nil
	})
	if len(keys) == 0 {
		return errors.Join(bad...)
	}
	p := e.shared(ctx)
	if p == nil {
		for _, key := range keys {
			e.store.remove(key)
		}
		e.tell(Invalidation{Keys: keys})
		return errors.Join(bad...)
	}
	known, deadline := p.Recipients(), clock.After(clock.Now(), invalidation.AckTimeout)
	var list []*invalidation.Invalidation
	for chunk := range slices.Chunk(keys, wire.MaxKeys) {
		list = append(list, e.drop(p, chunk, ""))
	}
	return errors.Join(append(bad, partialError(p.Publish(ctx, known, list, deadline)))...)
}

// clear drops all keys that begin with prefix in all processes.
func (e *engine) clear(ctx context.Context, prefix string) error {
	if e.closed.Load() {
		return ErrClosed
	}
	p := e.shared(ctx)
	switch {
	case p == nil && prefix != "":
		e.store.removePrefix(prefix, invalidation.ID{})
		e.tell(Invalidation{Prefix: prefix})
		return nil
	case p == nil:
		e.store.drop()
		e.tell(Invalidation{})
		return nil
	}
	known, deadline := p.Recipients(), clock.After(clock.Now(), invalidation.AckTimeout)
	return partialError(p.Publish(ctx, known, []*invalidation.Invalidation{e.drop(p, nil, prefix)}, deadline))
}

// drop drops keys in this process, or all that begin with prefix if there are none, and returns the
// invalidation to publish.
func (e *engine) drop(p *invalidation.Protocol, keys []string, prefix string) *invalidation.Invalidation {
	i := p.Draw(e.name, keys)
	i.Prefix = strings.Clone(prefix)
	p.Apply(i)
	return i
}

// set stores a value at the key's owner and makes all others drop theirs.
func (e *engine) set(ctx context.Context, key string, it item, ttl time.Duration) error {
	if e.closed.Load() {
		return ErrClosed
	}
	p := e.shared(ctx)
	if p == nil {
		at := clock.Now()
		e.store.set(key, e.setItem(it, ttl, at), at)
		if e.opts.OnInvalidate != nil { // otherwise a Set allocates nothing
			e.tell(Invalidation{Keys: []string{key}})
		}
		return nil
	}
	known, deadline := p.Recipients(), clock.After(clock.Now(), invalidation.AckTimeout)
	r := e.ring()
	it.pauses = p.Fence().Pauses()
	first := p.Draw(e.name, []string{key})
	key = first.Keys[0] // a copy: the tombstone keeps it
	if r.isSelf(r.owner(e.hash(key))) {
		e.store.put(key, first.ID, e.setItem(it, ttl, clock.Now()))
		p.Apply(first)
		e.replicate(key)
		return partialError(p.Publish(ctx, known, []*invalidation.Invalidation{first}, deadline))
	}
	result := make(chan error, 1)
	placing := e.node.background(func() {
		list, tried := e.place(p, r, first, it, ttl)
		for _, i := range list {
			p.Apply(i) // not earlier: the owner must not learn of it before the Set reaches it
		}
		// The value may still arrive at a peer that was tried. So the peer must get the invalidation
		// that covers the Set, even if it is in the ring r and no longer a member.
		result <- partialError(p.Publish(e.node.lifetime(), known.With(tried), list, deadline))
	})
	if !placing { // the node has stopped: the Set acts as a Remove here, and names the peers
		p.Apply(first)
		return partialError(p.Publish(ctx, known, []*invalidation.Invalidation{first}, deadline))
	}
	select {
	case err := <-result:
		return err
	default:
	}
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		// The Set takes effect in this process now. A Get that asks the owner before the value is
		// there turns the Set into a Remove: the owner applies the invalidation, and rejects the
		// value when it arrives.
		e.store.invalidate(key, invalidation.VersionVector{first.ID})
		errs := make(map[string]error)
		for _, peer := range known.Peers {
			errs[peer] = ctx.Err()
		}
		if len(errs) == 0 {
			return nil
		}
		return &PartialError{Peers: errs}
	}
}

// place gives a value to the first owner of the key that accepts it. It returns the invalidations
// to publish next, and the peers that were tried. Each attempt has an invalidation of its own. It
// covers those of the attempts before it, whose values may still arrive somewhere. After the last
// attempt has failed, one more invalidation turns all of them into a Remove.
func (e *engine) place(p *invalidation.Protocol, r *ring, next *invalidation.Invalidation, it item, ttl time.Duration) (list []*invalidation.Invalidation, tried []string) {
	key := next.Keys[0]
	for _, owner := range r.owners(e.hash(key), maxAttempts) {
		list = append(list, next)
		if r.isSelf(owner) {
			e.store.put(key, next.ID, e.setItem(it, ttl, clock.Now()))
			e.replicate(key)
			return list, tried
		}
		tried = append(tried, owner)
		_, err := e.callPeer(owner, &wire.Request{Op: &wire.Request_Set{Set: &wire.Set{
			Boot:  next.Boot,
			Seq:   next.Seq,
			Key:   wire.Bytes(key),
			Value: wire.Bytes(it.bytes),
			TtlMs: uint64(max(e.cappedTTL(ttl)/time.Millisecond, 1)),
		}}}, transport.AnswerTimeout+transport.TransferTime(len(it.bytes)))
		if err == nil {
			return list, tried
		}
		next = p.Draw(e.name, next.Keys)
	}
	return append(list, next), tried
}

// tell tells the user's code of an invalidation. On a node, that may be on a goroutine of the library,
// where a panic would end the process.
func (e *engine) tell(i Invalidation) {
	if e.opts.OnInvalidate == nil {
		return
	}
	if e.node != nil {
		defer func() {
			if v := recover(); v != nil {
				e.node.log().Error("peercache: OnInvalidate panicked", "cache", e.name, "panic", fmt.Sprint(v), "stack", string(debug.Stack()))
			}
		}()
	}
	e.opts.OnInvalidate(i)
}

// tellSoon is tell for a caller that holds locks.
func (e *engine) tellSoon(i Invalidation) {
	tell := func() { e.tell(i) }
	if e.opts.OnInvalidate != nil && !e.node.background(tell) {
		go tell()
	}
}

// callPeer sends a peer a request about this cache.
func (e *engine) callPeer(peer string, req *wire.Request, timeout time.Duration) (*wire.Response, error) {
	ctx, cancel := context.WithTimeout(e.node.lifetime(), timeout)
	defer cancel()
	req.Cache, req.Fingerprint = e.name, e.fingerprint
	return e.node.call(ctx, peer, req)
}

// setItem returns the item of a Set at a node in the key's preference list. Perhaps only an older
// table has the node there. So the item has ring version 0, which makes the next hit check. A node
// that has left keeps the item no longer than a copy.
func (e *engine) setItem(it item, ttl time.Duration, at int64) item {
	it.expires = clock.After(at, e.jitteredTTL(ttl))
	if r := e.ring(); r != nil && r.left {
		it.ring = r.version
		it.asCopy(clock.After(at, max(e.opts.CopyTTL, 0)))
	}
	return it
}
