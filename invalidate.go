package peercache

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"strings"
	"sync/atomic"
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
		for chunk := range slices.Chunk(keys, wire.MaxKeys) { // so that other calls wait for no more
			e.store.remove(chunk, nil)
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
	s := &placement{Invalidation: p.Draw(e.name, []string{key}), item: it, ttl: ttl}
	key = s.Keys[0] // a copy: the tombstone keeps it
	if r.isSelf(r.owner(e.hash(key))) {
		e.keepSet(s.Invalidation, it, ttl, nil)
		return partialError(p.Publish(ctx, known, []*invalidation.Invalidation{s.Invalidation}, deadline))
	}
	defer s.returned.Store(true)
	begun := s.begun(p.Begun())
	result := make(chan error, 1)
	placing := e.node.background(func() {
		list := []*invalidation.Invalidation{s.Invalidation}
		tried, placed := e.place(r, s, begun)
		if !placed { // the value may still arrive somewhere: this one drops it
			list = append(list, p.Draw(e.name, s.Keys))
		}
		for _, i := range list {
			if !p.Applied(i.ID) {
				p.Apply(i) // not earlier: the owner must not learn of it before the Set reaches it
			}
		}
		// A peer that was tried must get the invalidation, even if it is in the ring r and no longer a member.
		result <- partialError(p.Publish(e.node.lifetime(), known.With(tried), list, deadline))
	})
	if !placing { // the node has stopped: the Set acts as a Remove here, and names the peers
		p.Apply(s.Invalidation)
		return partialError(p.Publish(ctx, known, []*invalidation.Invalidation{s.Invalidation}, deadline))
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
		e.store.invalidate(key, invalidation.VersionVector{s.ID})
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

// maxOffers is how often a Set sends its value to an owner that has applied other invalidations of the key
// meanwhile (arbitrary). After that it acts as a Remove.
const maxOffers = 4

// A placement is a Set on its way to the key's owner.
//
// The value may arrive long after Set has returned, because its context has ended or the request has timed
// out. It must not undo a Remove that was called since. So it names the invalidations that had begun before Set
// returned, and the owner refuses it if it has applied another one to the key
// (TestSetThatHasReturnedUndoesNoLaterChange). While the caller waits, all that the owner has applied has begun
// before the return too, and the Set is repeated with that.
type placement struct {
	*invalidation.Invalidation
	item     item
	ttl      time.Duration
	returned atomic.Bool
}

// begun adds the Set itself to invalidations that are known to have begun. It returns nil if Set has returned.
func (s *placement) begun(others invalidation.VersionVector) invalidation.VersionVector {
	if s.returned.Load() {
		return nil
	}
	return others.Merge(invalidation.VersionVector{s.ID})
}

// place gives a value to the first owner of the key that accepts it. It returns the peers that were tried.
func (e *engine) place(r *ring, s *placement, begun invalidation.VersionVector) (tried []string, placed bool) {
	for _, owner := range r.owners(e.hash(s.Keys[0]), maxAttempts) {
		if !r.isSelf(owner) {
			tried = append(tried, owner)
		}
		for offers := 1; ; offers++ {
			theirs, err := e.offer(r, owner, s, begun)
			if err == nil {
				return tried, true
			}
			if theirs == nil {
				break
			}
			if begun = s.begun(theirs); begun == nil || offers == maxOffers {
				return tried, false
			}
		}
	}
	return tried, false
}

// offer sends an owner the value of a Set. If the owner has applied an invalidation that is not among begun, it
// returns those that the owner knows to have begun.
func (e *engine) offer(r *ring, owner string, s *placement, begun invalidation.VersionVector) (theirs invalidation.VersionVector, err error) {
	if r.isSelf(owner) {
		if theirs = e.keepSet(s.Invalidation, s.item, s.ttl, begun); theirs != nil {
			err = wire.StatusError(wire.Status_BEHIND, "")
		}
		return theirs, err
	}
	resp, err := e.callPeer(owner, &wire.Request{Op: &wire.Request_Set{Set: &wire.Set{
		Boot:  s.Boot,
		Seq:   s.Seq,
		Key:   wire.Bytes(s.Keys[0]),
		Value: wire.Bytes(s.item.bytes),
		TtlMs: uint64(max(e.cappedTTL(s.ttl)/time.Millisecond, 1)),
		Begun: begun.ToWire(),
	}}}, transport.AnswerTimeout+transport.TransferTime(len(s.item.bytes)))
	theirs, _ = invalidation.ParseBegun(resp.GetSync().GetApplied())
	return theirs, err
}

// keepSet stores the value of a Set at an owner, applies its invalidation, and replicates it. If begun is not nil,
// it must have all invalidations that are applied to the key. Otherwise keepSet does nothing, and returns those
// that this process knows to have begun.
func (e *engine) keepSet(i *invalidation.Invalidation, it item, ttl time.Duration, begun invalidation.VersionVector) (ours invalidation.VersionVector) {
	p, key := e.node.protocol(), i.Keys[0]
	var precedes func(invalidation.VersionVector) bool
	if begun != nil {
		// First the tombstone, then the horizon, to which pruning moves it.
		precedes = func(known invalidation.VersionVector) bool { return begun.Covers(known) && p.CoveredBy(begun) }
	}
	if !e.store.put(key, i.ID, e.setItem(it, ttl, clock.Now()), precedes) {
		known := e.store.version(key)
		return p.Begun().Merge(known).Merge(invalidation.VersionVector{i.ID})
	}
	p.Apply(i) // this keeps the value: the key's tombstone already has the ID
	e.replicate(key, false)
	return nil
}

// tell tells the user's code of an invalidation. On a node, that may be on a goroutine of the library,
// where a panic would end the process.
func (e *engine) tell(i Invalidation) {
	if e.opts.OnInvalidate == nil {
		return
	}
	i = Invalidation{slices.Clone(i.Keys), strings.Clone(i.Prefix)} // the user's code may keep them
	for n, key := range i.Keys {
		i.Keys[n] = strings.Clone(key)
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
