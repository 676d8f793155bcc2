package engine

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/peercache/peercache/internal/ring"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

const (
	// maxAttempts is how many owners a Get asks before it loads by itself. A third attempt would
	// add one more timeout to the wait. It would help only if two nodes died within the few
	// seconds that gossip needs to notice.
	maxAttempts = 2

	// maxGroupBytes bounds the keys of a group of requests: half of what a connection queues.
	maxGroupBytes = 16 << 20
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
	type step struct {
		owner   string
		standIn bool // the requests of a group may have ended in different ways
	}
	byStep := make(map[step][]*route, 1)
	admitted := make(map[string]bool, 1)
	for _, r := range all {
		next := step{o.next(r, admitted), r.standIn}
		byStep[next] = append(byStep[next], r)
	}
	var wg sync.WaitGroup
	for next, routes := range byStep {
		if len(byStep) == 1 { // the common case needs no goroutine
			o.visit(ctx, next.owner, routes)
			return
		}
		wg.Go(func() { o.visit(ctx, next.owner, routes) })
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

// visit continues with the keys whose next owner is the same. More keys than fit into a request go in a group of
// requests, all at once. A further group follows when the owner has answered, or after queueTimeout: by then the
// loads of the last one have had their turn.
func (o failover) visit(ctx context.Context, owner string, all []*route) {
	standIn := all[0].standIn // the same for all
	if owner == ring.NoOwner || o.ring.IsSelf(owner) {
		if standIn {
			o.fetcher.loader.replicator.standIn()
		}
		o.load(ctx, all, (owner != ring.NoOwner || standIn) && o.ring.Stage.KeepsFullTTL())
		return
	}
	var wg sync.WaitGroup
	for group := range slices.Chunk(all, o.groupSize(all)*wire.MaxKeys) {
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
		case <-time.After(queueTimeout):
		}
	}
	wg.Wait()
}

// groupSize returns how many requests for these keys may be sent at once. An owner of an earlier release takes each
// for a caller of its own, so they must fit its queue for loads.
func (o failover) groupSize(all []*route) int {
	longest := 1
	for _, r := range all {
		longest = max(longest, len(r.flight.key))
	}
	queued := queuePerLoad * min(o.fetcher.cfg.MaxLoads, transport.MaxGroupSize)
	return min(transport.MaxGroupSize, queued, maxGroupBytes/wire.MaxKeys/longest)
}

// ask asks a peer with one group of requests, waits, and returns the keys that it did not serve. Each group has the
// whole time that a load may take.
func (o failover) ask(ctx context.Context, peer string, all []*route) (left []*route) {
	chunks := slices.Collect(slices.Chunk(all, wire.MaxKeys))
	group := transport.Group{ID: rand.Uint64(), Size: len(chunks)}
	requests := make([]*request, len(chunks))
	for i, chunk := range chunks {
		requests[i] = o.newRequest(ctx, peer, chunk, group)
	}
	for _, q := range requests { // apart from the above, which runs the user's tracer: the peer waits for all
		o.fetcher.cluster.Ask(peer, &q.Query)
	}
	for i, q := range requests {
		select {
		case <-q.done:
			left = append(left, o.unserved(q, chunks[i])...)
		case <-ctx.Done(): // the cache was closed, which has ended all flights
			return nil
		}
	}
	return left
}

func (o failover) newRequest(ctx context.Context, peer string, all []*route, group transport.Group) *request {
	flights := make([]*flight, len(all))
	for i, r := range all {
		flights[i] = r.flight
	}
	q := o.fetcher.newRequest(ctx, peer, flights)
	q.done = make(chan struct{})
	q.StandIn = all[0].standIn
	if group.Size > 1 {
		q.Extra().Group = group
	}
	return q
}

// unserved returns the keys of a request that has ended for which the next owner has to be asked.
func (o failover) unserved(q *request, all []*route) []*route {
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
