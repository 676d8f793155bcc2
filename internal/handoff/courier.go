package handoff

import (
	"context"
	"errors"
	"time"

	"github.com/peercache/peercache/internal/address"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

const (
	// pushBytes is the size at which a request is full: 8 ms of a gigabit link.
	pushBytes = 1 << 20

	// maxLargePushes bounds the requests of more than wire.LargeValue bytes that are under way to all peers. So
	// the memory of a handoff does not grow with the cluster, and the network has room for Gets (arbitrary).
	maxLargePushes = 8

	// pushTimeout bounds one request, in addition to the time for its bytes.
	pushTimeout = time.Second
)

var errFenced = errors.New("peercache: this process was paused, and has not caught up yet")

// A courier makes the requests that take entries to one peer. Only one goroutine at a time uses it.
type courier struct {
	mover *Mover
	peer  string

	mark       uint64                     // the peer's clock in its last answer, 0 if unknown
	markAt     int64                      // when that came
	watermarks invalidation.VersionVector // the peer's, when it last refused entries
}

// An answer is a peer's answer for the first parcels of a batch.
type answer struct {
	entries  []*wire.Entry // one for each of these parcels; nil if there was nothing to send
	declined map[int]bool  // by the index of the parcel
	accepted int           // entries that were sent and not declined
	dropped  int           // of these, the ones for which the peer had no room
	proven   bool          // there was a receipt
	refused  bool          // the peer takes no entries of this cache
}

// push sends the first parcels of a batch, as many as fit into a request.
func (k *courier) push(ctx context.Context, batch []*parcel, holdersOnly bool) (a answer, err error) {
	err = k.withApplied(func(applied func() *wire.VersionVector) error {
		a, err = k.pushOnce(ctx, batch, holdersOnly, applied)
		return err
	})
	return a, err
}

func (k *courier) pushOnce(ctx context.Context, batch []*parcel, holdersOnly bool, applied func() *wire.VersionVector) (a answer, err error) {
	c, protocol := batch[0].cache, k.mover.cluster.Protocol()
	if k.mark == 0 {
		if err = k.probe(ctx, c); err != nil && !isFinal(err) {
			return a, err
		}
	}
	// First the watermarks: later invalidations are in the versions of the entries.
	push := &wire.Push{Applied: applied(), HoldersOnly: holdersOnly}
	start, size := clock.Now(), 0
	var indexes []int // of the parcels, by entry of the push
	for i := 0; i < len(batch) && size < pushBytes; i++ {
		entry := c.Export(batch[i].key, batch[i].why)
		if a.entries = append(a.entries, entry); entry != nil {
			entry.Heat, entry.Holders = batch[i].heat, batch[i].holders
			push.Entries, indexes = append(push.Entries, entry), append(indexes, i)
			size += len(entry.GetKey()) + len(entry.GetValue())
		}
	}
	if len(indexes) < len(a.entries) && !protocol.Fence().Open(clock.Now()) {
		return a, errFenced // the others are hidden, not gone
	}
	var resp *wire.Response
	switch {
	case len(indexes) == 0:
		a.proven = true
		return a, nil
	case err == nil:
		resp, err = k.request(ctx, c, push, size, start)
	}
	if a.refused = isFinal(err); a.refused {
		return a, nil
	}
	a.read(resp.GetReceipt(), indexes)
	return a, err
}

// read fills in the receipt for the parcels with these indexes. It ignores numbers that make no sense.
func (a *answer) read(receipt *wire.Receipt, indexes []int) {
	a.proven, a.declined = receipt != nil, make(map[int]bool)
	for _, i := range receipt.GetDeclined() {
		if int64(i) < int64(len(indexes)) {
			a.declined[indexes[i]] = true
		}
	}
	a.accepted = len(indexes) - len(a.declined)
	a.dropped = int(min(receipt.GetDropped(), uint32(a.accepted)))
}

// probe sends a push without entries. It shows whether the peer would accept some, and asks for its clock.
func (k *courier) probe(ctx context.Context, c Cache) error {
	return k.withApplied(func(applied func() *wire.VersionVector) error {
		_, err := k.request(ctx, c, &wire.Push{Applied: applied()}, 0, 0)
		return err
	})
}

// withApplied calls send, which gets the invalidations that this process has applied from its argument. They are
// abridged at first. If the peer refuses that, send is called again with the whole list.
func (k *courier) withApplied(send func(applied func() *wire.VersionVector) error) error {
	protocol, abridged := k.mover.cluster.Protocol(), false
	err := send(func() *wire.VersionVector {
		applied := protocol.AppliedBriefly(k.peer, k.watermarks)
		abridged = applied.IsAbridged()
		return applied.ToWire()
	})
	if refused, ok := errors.AsType[*wire.RefusedError](err); !ok || refused.Status != wire.Status_BEHIND || !abridged {
		return err
	}
	return send(func() *wire.VersionVector { return protocol.AppliedFor(k.watermarks).ToWire() })
}

// request sends a push whose entries had their TTLs at a given time, or later. The peer finds out by its own
// clock how long the push was on its way, which can be long if one of the two was paused.
func (k *courier) request(ctx context.Context, c Cache, push *wire.Push, size int, at int64) (*wire.Response, error) {
	if size > wire.LargeValue {
		select {
		case k.mover.large <- struct{}{}:
			defer func() { <-k.mover.large }()
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	push.Mark, push.MarkAgeMs = k.mark, uint64(max(at-k.markAt, 0)/int64(time.Millisecond))
	resp, err := c.Push(ctx, k.peer, push, pushTimeout+transport.TransferTime(size))
	k.mark, k.markAt = resp.GetMark(), clock.Now() // 0 after an error: another process may answer next
	if refused := resp.GetSync(); refused != nil {
		theirs, _ := invalidation.ParseSummary(refused.GetApplied())
		k.watermarks = theirs.Listed()
	}
	return resp, err
}

// isFinal reports whether a peer has refused entries for a reason that lasts: it has no such cache, for example. That
// counts as an answer.
func isFinal(err error) bool {
	refused, ok := errors.AsType[*wire.RefusedError](err)
	return ok && refused.Status != wire.Status_BEHIND && refused.Status != wire.Status_BUSY && !isGone(err)
}

// isGone reports whether a peer is leaving, has left or is dead.
func isGone(err error) bool { return wire.HasLeft(err) || address.Refused(err) }
