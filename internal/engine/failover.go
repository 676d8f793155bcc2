package engine

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/peercache/peercache/internal/ring"
	"github.com/peercache/peercache/internal/wire"
)

const (
	// maxAttempts is how many owners a Get asks before it loads by itself. A third attempt would
	// add one more timeout to the wait. It would help only if two nodes died within the few
	// seconds that gossip needs to notice.
	maxAttempts = 2

	// nextRequest is how long a long GetMany waits for an owner's answer before it sends that owner
	// the next request (arbitrary: by default, requests overlap if a load takes more than 25 ms).
	nextRequest = 100 * time.Millisecond
)

// A failover completes fetches by asking the owners of their keys in order: at most maxAttempts for
// each key, and none whose circuit breaker is open. All processes go by the same list, so that
// when an owner is dead all turn to the same next one, and the key is still loaded once. Keys
// that no owner could serve are loaded here and kept only as copies.
type failover struct {
	fetcher *fetcher
	ring    *ring.Ring
}

// A route is a fetch on its way along the owners of its key.
type route struct {
	flight  *flight
	owners  []string // still to be tried, in order
	asked   int      // owners so far
	standIn bool     // owners are the processes that may stand in for the owners
}

// runFailover returns when all flights have ended: see fetcher.failOver.
func runFailover(ctx context.Context, t *fetcher, tried string, unable bool, flights []*flight) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	o := failover{t, t.ring()}
	all := make([]*route, 0, len(flights))
	for _, f := range flights {
		if !f.begin(cancel) {
			continue // a replica has answered, or the cache was closed
		}
		r := &route{flight: f, owners: o.ring.Owners(t.Hash(f.key), ring.Preferred(t.cfg.Replicas))}
		switch {
		case unable:
			o.passOn(r)
		case tried != "":
			r.asked = 1
			r.owners = slices.DeleteFunc(r.owners, func(owner string) bool { return owner == tried })
		}
		all = append(all, r)
	}
	if tried != "" && !unable {
		t.caches.failovers.Add(int64(len(flights)))
	}
	o.advance(ctx, all)
}

// advance asks the next owner of each key, all at once, and returns when all flights have
// ended. No key waits for another one that has other owners.
func (o failover) advance(ctx context.Context, all []*route) {
	byOwner := make(map[string][]*route, 1)
	admitted := make(map[string]bool, 1)
	for _, r := range all {
		owner := o.next(r, admitted)
		byOwner[owner] = append(byOwner[owner], r)
	}
	var wg sync.WaitGroup
	for owner, group := range byOwner {
		if len(byOwner) == 1 { // the common case needs no goroutine
			o.visit(ctx, owner, group)
			return
		}
		wg.Go(func() { o.visit(ctx, owner, group) })
	}
	wg.Wait()
}

// next returns the owner to ask next for a key. Whether a peer is admitted is asked once for
// all keys that go there together.
func (o failover) next(r *route, admitted map[string]bool) string {
	for len(r.owners) > 0 && r.asked < maxAttempts {
		owner := r.owners[0]
		r.owners = r.owners[1:]
		if o.ring.IsSelf(owner) {
			return owner
		}
		if r.standIn && o.fetcher.unable.has(owner) {
			continue
		}
		ok, known := admitted[owner]
		if !known {
			ok = o.fetcher.cluster.Admit(owner)
			admitted[owner] = ok
		}
		if ok {
			r.asked++
			return owner
		}
		o.fetcher.caches.skips.Add(1)
	}
	return ring.NoOwner
}

// visit continues with the keys whose next owner is the same. More keys than fit into a
// request go one request after the other, because the owner's queue for loads has no more
// room. A slow request delays the next one by nextRequest at most.
func (o failover) visit(ctx context.Context, owner string, all []*route) {
	standIn := all[0].standIn // all come from the same request
	if owner == ring.NoOwner || o.ring.IsSelf(owner) {
		if standIn {
			o.fetcher.loader.replicator.standIn()
		}
		o.load(ctx, all, (owner != ring.NoOwner || standIn) && !o.ring.Left)
		return
	}
	var wg sync.WaitGroup
	for group := range slices.Chunk(all, wire.MaxKeys) {
		answered := make(chan struct{})
		wg.Go(func() {
			left := o.ask(ctx, owner, group)
			close(answered)
			if len(left) > 0 {
				o.advance(ctx, left)
			}
		})
		if len(group) == len(all) {
			break
		}
		select {
		case <-answered:
		case <-time.After(nextRequest):
		}
	}
	wg.Wait()
}

// ask asks a peer, waits, and returns the keys that it did not serve. Each request has the
// whole time that a load may take.
func (o failover) ask(ctx context.Context, peer string, all []*route) []*route {
	flights := make([]*flight, len(all))
	for i, r := range all {
		flights[i] = r.flight
	}
	q := o.fetcher.newRequest(ctx, peer, flights)
	q.done = make(chan struct{})
	q.StandIn = all[0].standIn
	o.fetcher.cluster.Ask(peer, &q.Query)
	select {
	case <-q.done:
	case <-ctx.Done(): // the cache was closed, which has ended all flights
		return nil
	}
	left := q.unserved()
	all = slices.DeleteFunc(all, func(r *route) bool { return !slices.Contains(left, r.flight) })
	if !q.wasUnable() {
		o.fetcher.caches.failovers.Add(int64(len(all)))
		return all
	}
	for _, r := range all {
		o.passOn(r)
	}
	return all
}

// passOn makes a fetch go on from a process that cannot load the key. The stand-in is the first in the
// order of all owners that can: all processes find the same one.
func (o failover) passOn(r *route) {
	if r.standIn {
		r.asked-- // it was no attempt
		return
	}
	r.standIn, r.asked = true, 0
	r.owners = o.ring.Owners(o.fetcher.Hash(r.flight.key), o.ring.Table.Len())
}

// load ends fetches with loads in this process.
func (o failover) load(ctx context.Context, all []*route, own bool) {
	t := o.fetcher
	begun := started{many: len(all) > 1}
	loads := make([]*flight, len(all))
	for i, r := range all {
		begun.within = r.flight.within
		loads[i], _ = t.joinFallback(r.flight.key, o.ring.Version, own, &begun) // nil if Close ends the fetch
	}
	t.peeker.load(ctx, begun.loads)
	ended := make(endings, len(loads))
	waiting := 0
	for i, load := range loads {
		if load != nil {
			load.watch(ended, i)
			waiting++
		}
	}
	for range waiting {
		i := <-ended // bounded by peekTimeout, the limits of the queue and LoadTimeout
		out := loads[i].outcome
		out.settled = true
		t.store.flights.end(all[i].flight, out)
	}
}
