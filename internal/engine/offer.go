package engine

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/ring"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// maxOffers is how often a Set sends its value to an owner that has applied other invalidations of the key
// meanwhile (arbitrary). After that it acts as a Remove.
const maxOffers = 4

// An offer is a Set on its way to the key's owner.
//
// The value may arrive long after Set has returned, because its context has ended or the request has timed
// out. It must not undo a Remove that was called since. So it names the invalidations that had begun before Set
// returned, and the owner refuses it if it has applied another one to the key
// (TestSetThatHasReturnedUndoesNoLaterChange). While the caller waits, all that the owner has applied has begun
// before the return too, and the offer is repeated with that.
type offer struct {
	*invalidation.Invalidation
	here     *acceptor
	ring     *ring.Ring
	item     item
	ttl      time.Duration
	returned atomic.Bool
}

// runOffer is Set in a cache that other processes share.
func runOffer(ctx context.Context, here *acceptor, key string, value Value, ttl time.Duration) error {
	p := here.cluster.Protocol()
	known, deadline := p.Recipients(), ackDeadline()
	o := &offer{here: here, ring: here.ring(), item: here.store.entries.itemOf(value, 0), ttl: ttl}
	o.item.epoch = p.Fence().Epoch()
	o.Invalidation = p.Draw(here.cfg.Name, []string{key})
	list := []*invalidation.Invalidation{o.Invalidation}
	if o.ring.IsSelf(o.ring.Owner(here.Hash(key))) {
		here.keepSet(o.Invalidation, o.item, ttl, nil)
		return p.Publish(ctx, known, list, deadline)
	}
	defer o.returned.Store(true)
	begun := p.BegunBriefly(o.ring.Owner(here.Hash(key)), o.ID)
	result := make(chan error, 1)
	if !here.cluster.Go(func() { result <- o.deliver(begun, known, deadline) }) {
		p.Apply(o.Invalidation) // the node has stopped: the Set acts as a Remove here, and names the peers
		return p.Publish(ctx, known, list, deadline)
	}
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-result:
		return err
	default:
		return o.abandon(known, ctx.Err())
	}
}

// abandon makes the Set take effect in this process now. A Get that asks the owner before the value is
// there turns the Set into a Remove: the owner applies the invalidation, and rejects the value when it arrives.
func (o *offer) abandon(known invalidation.Recipients, cause error) error {
	o.here.store.invalidate(o.Keys[0], invalidation.VersionVector{o.ID})
	if len(known.Peers) == 0 {
		return nil
	}
	errs := make(map[string]error)
	for _, peer := range known.Peers {
		errs[peer] = cause
	}
	return &invalidation.UnacknowledgedError{Peers: errs}
}

// deliver gives the value to an owner, and then the invalidation to all.
func (o *offer) deliver(begun invalidation.Summary, known invalidation.Recipients, deadline int64) error {
	p, list := o.here.cluster.Protocol(), []*invalidation.Invalidation{o.Invalidation}
	tried, accepted := o.tryOwners(begun)
	if !accepted { // the value may still arrive somewhere: this one drops it
		list = append(list, p.Draw(o.Cache, o.Keys))
	}
	for _, i := range list {
		if !p.Applied(i.ID) {
			p.Apply(i) // not earlier: the owner must not learn of it before the value reaches it
		}
	}
	// A peer that was tried must get the invalidation, even if it is no longer a member.
	return p.Publish(o.here.cluster.Lifetime(), known.With(tried), list, deadline)
}

// tryOwners gives the value to the first owner of the key that accepts it. It returns the peers that were tried.
func (o *offer) tryOwners(begun invalidation.Summary) (tried []string, accepted bool) {
	for _, owner := range o.ring.Owners(o.here.Hash(o.Keys[0]), maxAttempts) {
		if !o.ring.IsSelf(owner) {
			tried = append(tried, owner)
		}
		for offers := 1; ; offers++ {
			theirs, accepted := o.send(owner, begun)
			if accepted {
				return tried, true
			}
			if theirs == nil {
				break
			}
			if o.returned.Load() || offers == maxOffers {
				return tried, false
			}
			begun = invalidation.SummaryOf(theirs.Merge(invalidation.VersionVector{o.ID}))
		}
	}
	return tried, false
}

// send sends an owner the value. If the owner has applied an invalidation that is not among begun, it
// returns those that the owner knows to have begun.
func (o *offer) send(owner string, begun invalidation.Summary) (theirs invalidation.VersionVector, accepted bool) {
	if o.ring.IsSelf(owner) {
		theirs = o.here.keepSet(o.Invalidation, o.item, o.ttl, &begun)
		return theirs, theirs == nil
	}
	resp, err := o.here.Request(owner, &wire.Request{Op: &wire.Request_Set{Set: &wire.Set{
		Boot:  o.Boot,
		Seq:   o.Seq,
		Key:   wire.Bytes(o.Keys[0]),
		Value: wire.Bytes(o.item.bytes),
		TtlMs: uint64(max(o.here.cfg.cappedTTL(o.ttl)/time.Millisecond, 1)),
		Begun: begun.ToWire(),
	}}}, transport.AnswerTimeout+transport.TransferTime(len(o.item.bytes)))
	refusal, _ := invalidation.ParseBegun(resp.GetSync().GetApplied())
	return refusal.Listed(), err == nil
}
