package engine

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/ring"
	"github.com/peercache/peercache/internal/wire"
)

const (
	// peekTimeout bounds how long a load waits for previous owners, in addition to the way there and
	// back. They answer within a millisecond, or are busy.
	peekTimeout = 50 * time.Millisecond

	// peekHolders is how many of them are asked for a key, both at once.
	peekHolders = 2
)

// A peeker asks peers for the entries in their memory, which causes no load there. For a minute after a change of the
// ring, the owner of a key asks its previous owners before it loads. Hedged requests ask replicas, and Lookup asks
// the owner.
type peeker struct {
	*part
	loader *loader
}

// load runs new loads and does not wait. Those of keys that have previous owners begin only if none of these has an
// entry.
func (p *peeker) load(ctx context.Context, loads []*flight) {
	if len(loads) == 0 {
		return
	}
	p.cluster.ExpectJoin()
	r := p.ring()
	if !r.Stage.ServesMemory() || len(r.Recent) == 0 || p.cluster.Protocol().Bootstrapping() {
		p.loader.start(ctx, loads)
		return
	}
	at := clock.Now()
	byHolder := make(map[string][]*flight)
	var asked, rest []*flight
	for _, f := range loads {
		holders := p.previousHolders(r, f, at)
		for _, peer := range holders {
			byHolder[peer] = append(byHolder[peer], f)
		}
		if len(holders) > 0 {
			asked = append(asked, f)
		} else {
			rest = append(rest, f)
		}
	}
	if len(asked) > 0 {
		go func() { // which peekTimeout bounds
			p.askAll(byHolder)
			p.loader.start(ctx, slices.DeleteFunc(asked, func(f *flight) bool { return f.isDone() || p.endHeld(f) }))
		}()
	}
	p.loader.start(ctx, rest)
}

// endHeld ends a load with the entry that the handoff has brought meanwhile, and reports whether there is one. The
// previous owner may have answered too late, or have given the entry up (TestEntryThatArrivesDuringPeekIsNotLoaded).
func (p *peeker) endHeld(load *flight) bool {
	load.shard.mu.Lock()
	it, ok := p.store.entries.fresh(load.key)
	if !ok || it.copied {
		load.shard.mu.Unlock()
		return false
	}
	p.store.flights.endLocked(load, &outcome{
		item: it, copyUntil: clock.After(clock.Now(), p.cfg.copyTTL()), counter: &load.shard.handoffHits, settled: true,
	})
	return true
}

// previousHolders returns the recent owners of a key that can be reached, the latest first.
func (p *peeker) previousHolders(r *ring.Ring, load *flight, at int64) (holders []string) {
	if load.early {
		return nil // others have the value that it is to replace
	}
	members := p.cluster.Protocol().Members()
	for _, url := range r.PreviousOwners(p.Hash(load.key), peekHolders, at) {
		if len(holders) < peekHolders && !slices.Contains(holders, url) && slices.Contains(members, url) && p.cluster.Healthy(url) {
			holders = append(holders, url)
		}
	}
	return holders
}

// askAll asks peers for entries, all at the same time, and ends the flights for which one has an
// entry.
func (p *peeker) askAll(byHolder map[string][]*flight) {
	type found struct {
		flights []*flight
		answers []*wire.Answer
	}
	results := make(chan found)
	waiting := 0
	now := clock.Now()
	for peer, flights := range byHolder {
		until := clock.After(now, peekTimeout+p.cluster.RoundTrip(peer))
		for chunk := range slices.Chunk(flights, wire.MaxKeys) {
			peek := &wire.Peek{Keys: make([][]byte, len(chunk))}
			for i, f := range chunk {
				peek.Keys[i] = wire.Bytes(f.key)
			}
			if p.cluster.Go(func() {
				answers, _ := p.ask(p.cluster.Lifetime(), peer, peek, until) // the keys are loaded or fetched then
				results <- found{chunk, answers}
			}) {
				waiting++
			}
		}
	}
	for range waiting {
		r := <-results
		for _, a := range r.answers {
			p.take(r.flights[a.GetIndex()], a)
		}
	}
}

// take ends a flight with a peer's entry.
func (p *peeker) take(f *flight, a *wire.Answer) {
	version := invalidation.ParseVersionVector(a.GetVersion())
	if a.GetTtlMs() == 0 || !p.cluster.Protocol().AppliedAll(version) {
		return
	}
	out := outcome{
		item:      p.itemFrom(a.GetValue(), a.GetTtlMs(), a.GetStatus() == wire.Status_NOT_FOUND),
		copyUntil: clock.After(clock.Now(), p.cfg.copyTTL()),
		counter:   &f.shard.handoffHits,
	}
	if !f.kind.isLoad() {
		out.counter = &f.shard.hedgeWins
		out.item.asCopy(out.copyUntil)
		out.item.noStore = p.cfg.CopyTTL < 0
	}
	if p.store.flights.endPeeked(f, version, out) && f.kind.isLoad() {
		p.loader.replicator.replicate(f.key, false)
	}
}

// lookUp returns the item of a key in the memory of its owner. It may be stale, and is not stored.
func (p *peeker) lookUp(ctx context.Context, owner, key string) (it item, ok bool, err error) {
	known := p.store.tombstones.version(key)
	peek := &wire.Peek{Keys: [][]byte{[]byte(key)}, Stale: true, Applied: known.ToWire()}
	answers, err := p.ask(ctx, owner, peek, clock.After(clock.Now(), fetchMargin))
	_, refused := errors.AsType[*wire.RefusedError](err)
	switch {
	case err != nil && ctx.Err() != nil:
		return it, false, ctx.Err()
	case err != nil && !refused:
		return it, false, p.cfg.Errors.Peer(owner, string(peek.GetKeys()[0]), err)
	case len(answers) == 0 || !invalidation.ParseVersionVector(answers[0].GetVersion()).Covers(known):
		return it, false, nil
	}
	it = p.itemFrom(answers[0].GetValue(), answers[0].GetTtlMs(), answers[0].GetStatus() == wire.Status_NOT_FOUND)
	it.noStore = true
	return it, true, nil
}

// ask returns the entries that a peer has, with their indexes in peek. It asks for large values in a request of their
// own, so that they do not delay the others.
func (p *peeker) ask(ctx context.Context, peer string, peek *wire.Peek, until int64) (entries []*wire.Answer, err error) {
	start := clock.Now()
	resp, err := p.requestWithin(ctx, peer, &wire.Request{Op: &wire.Request_Peek{Peek: peek}}, time.Duration(until-start))
	late := ceilMs(clock.Now() - start) // the peer may have read the TTLs at any time since
	large := &wire.Peek{Large: true, Stale: peek.GetStale(), Applied: peek.GetApplied()}
	var indexes []uint32 // of the keys of large
	for _, a := range resp.GetAnswers() {
		if int64(a.GetIndex()) >= int64(len(peek.GetKeys())) || len(a.GetValue()) > wire.MaxValue ||
			len(a.GetVersion().GetBoots()) > invalidation.MaxVersions {
			continue
		}
		switch a.GetStatus() {
		case wire.Status_OK, wire.Status_NOT_FOUND:
			a.TtlMs -= min(a.GetTtlMs(), late)
			entries = append(entries, a)
		case wire.Status_LARGE:
			large.Keys, indexes = append(large.Keys, peek.GetKeys()[a.GetIndex()]), append(indexes, a.GetIndex())
		}
	}
	if len(indexes) == 0 || peek.GetLarge() {
		return entries, err
	}
	start = clock.Now()
	more, err := p.ask(ctx, peer, large, until)
	for _, a := range entries { // which have waited for the large ones
		a.TtlMs -= min(a.GetTtlMs(), ceilMs(clock.Now()-start))
	}
	for _, a := range more {
		a.Index = indexes[a.GetIndex()]
	}
	return append(entries, more...), err
}

// ceilMs returns nanoseconds as milliseconds, rounded up: an entry must not outlive that of its sender.
func ceilMs(ns int64) uint64 {
	return uint64((max(ns, 0) + int64(time.Millisecond) - 1) / int64(time.Millisecond))
}
