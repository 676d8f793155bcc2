package engine

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/ring"
	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// maxOffers is how often a Set sends its value to an owner that has applied other invalidations of the key meanwhile
// (arbitrary). After that the Set acts as a Remove.
const maxOffers = 4

// A setValue is what a Set brings to the owner of its key.
type setValue struct {
	invalidation *invalidation.Invalidation // has the key, and makes all other processes drop their entries
	value        store.Value
	ttl          time.Duration
	epoch        invalidation.Epoch // in which the Set began; 0 for that of a peer
}

func (v *setValue) key() string { return v.invalidation.Keys[0] }

// storeSet stores the value of a Set at an owner, applies its invalidation, and replicates it. begun is as in [store.SetProof].
//
// If the value may be older than another invalidation, storeSet does nothing. It then returns the invalidations that this process
// knows to have begun, with which a Set that has not returned can try again.
func (n *namedStore) storeSet(v *setValue, begun *invalidation.Summary) (begunHere invalidation.VersionVector) {
	p, id := n.cluster.Protocol(), v.invalidation.ID
	r := store.Result{Entry: n.store.NewEntry(v.value, clock.After(clock.Now(), n.cfg.jitteredTTL(v.ttl)))}
	if proof := store.SetProof(id, begun, v.epoch); n.store.Accept(v.key(), &r, &proof) == store.Outdated {
		return p.Begun().Merge(n.store.Version(v.key())).Merge(invalidation.VersionVector{id})
	}
	p.Apply(v.invalidation) // this keeps the value, because the key's tombstone has the ID already
	n.replicate(v.key(), false)
	return nil
}

// An offer is a Set on its way to the key's owner.
//
// The value may arrive long after Set has returned, because its context has ended or the request has timed out. It must not undo
// a Remove that was called since. So it names the invalidations that had begun before Set returned, and the owner refuses it if
// it has applied another one to the key (TestSetThatHasReturnedUndoesNoLaterChange). While the caller waits, all that the owner
// has applied has begun before the return too, and the offer is repeated with that.
type offer struct {
	setValue
	named       *namedStore
	ring        *ring.Ring
	hasReturned atomic.Bool // Set has
}

// setInCluster is Set in a cache that other processes share.
func (w *writePath) setInCluster(ctx context.Context, key string, value store.Value, ttl time.Duration) error {
	p := w.cluster.Protocol()
	recipients, deadline := p.BeginCall(ctx), ackDeadline()
	o := &offer{setValue: setValue{value: value, ttl: ttl, epoch: p.Fence().Epoch()}, named: w.namedStore, ring: w.store.Ring()}
	o.invalidation = p.Draw(w.cfg.Name, []string{key})
	list, owner := []*invalidation.Invalidation{o.invalidation}, o.ring.Owner(w.Hash(key))
	if o.ring.IsSelf(owner) {
		w.storeSet(&o.setValue, nil)
		return p.Publish(ctx, recipients, list, deadline)
	}
	defer o.hasReturned.Store(true)
	begun := p.BegunBriefly(owner, o.invalidation.ID)
	result := make(chan error, 1)
	if !w.cluster.Go(func() { o.deliver(begun, recipients, deadline, result) }) {
		p.Apply(o.invalidation) // the node has stopped: the Set acts as a Remove here, and its error names the peers
		return p.Publish(ctx, recipients, list, deadline)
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
		return o.abandon(recipients, ctx.Err())
	}
}

// abandon is for a Set whose caller stops waiting. It makes the Set take effect in this process now. A Get that asks the owner
// before the value is there turns the Set into a Remove: the owner applies the invalidation, and rejects the value when it arrives.
func (o *offer) abandon(recipients invalidation.Recipients, cause error) error {
	o.named.store.Invalidate(o.key(), invalidation.VersionVector{o.invalidation.ID})
	if len(recipients.Peers) == 0 {
		return o.named.cluster.Protocol().ReachedNobody()
	}
	errs := make(map[string]error)
	for _, peer := range recipients.Peers {
		errs[peer] = cause
	}
	return &invalidation.UnacknowledgedError{Peers: errs}
}

// deliver gives the value to an owner, and then the invalidation to all processes. The result of the Set goes to result.
func (o *offer) deliver(begun invalidation.Summary, recipients invalidation.Recipients, deadline int64, result chan<- error) {
	p, list := o.named.cluster.Protocol(), []*invalidation.Invalidation{o.invalidation}
	tried, accepted := o.tryOwners(begun)
	if !accepted { // the value may still arrive somewhere, and a second invalidation drops it
		list = append(list, p.Draw(o.invalidation.Cache, o.invalidation.Keys))
	}
	for _, i := range list {
		if !p.Applied(i.ID) {
			p.Apply(i) // not earlier: the owner must not learn of the invalidation before the value reaches it
		}
	}
	// A peer that was tried must get the invalidation, even if it is no longer a member. The wait for the acknowledgements has a
	// goroutine of its own, which the deadline ends: Leave waits for this one, and the Set goes on after a Leave
	// (TestWriteOutlastsLeaveOfItsProcess).
	go func() { result <- p.Publish(context.Background(), recipients.With(tried), list, deadline) }()
}

// tryOwners gives the value to the first owner of the key that accepts it, and passes over one that has ended. It returns the peers that were tried.
func (o *offer) tryOwners(begun invalidation.Summary) (tried []string, accepted bool) {
	for _, owner := range o.ring.Owners(o.named.Hash(o.key()), maxAttempts) {
		if o.named.cluster.Peers().Ended(owner) != nil {
			continue
		}
		if !o.ring.IsSelf(owner) {
			tried = append(tried, owner)
		}
		for offers := 1; ; offers++ {
			begunThere, accepted := o.send(owner, begun)
			if accepted {
				return tried, true
			}
			if begunThere == nil {
				break
			}
			if o.hasReturned.Load() || offers == maxOffers {
				return tried, false
			}
			begun = invalidation.SummaryOf(begunThere.Merge(invalidation.VersionVector{o.invalidation.ID}))
		}
	}
	return tried, false
}

// send sends an owner the value. If the owner has applied an invalidation of the key that is not among begun, send returns the
// invalidations that the owner knows to have begun.
func (o *offer) send(owner string, begun invalidation.Summary) (begunThere invalidation.VersionVector, accepted bool) {
	n := o.named
	if o.ring.IsSelf(owner) {
		begunThere = n.storeSet(&o.setValue, &begun)
		return begunThere, begunThere == nil
	}
	resp, err := n.request(n.cluster.Lifetime(), owner, &wire.Request{Op: &wire.Request_Set{Set: &wire.Set{
		Boot:  o.invalidation.Boot,
		Seq:   o.invalidation.Seq,
		Key:   wire.Bytes(o.key()),
		Value: wire.Bytes(o.value.Bytes),
		TtlMs: uint64(max(n.cfg.cappedTTL(o.ttl)/time.Millisecond, 1)),
		Begun: begun.ToWire(),
	}}}, transport.AnswerTimeout+transport.TransferTime(len(o.value.Bytes)))
	refusal, _ := invalidation.ParseBegun(resp.GetSync().GetApplied())
	return refusal.Listed(), err == nil
}
