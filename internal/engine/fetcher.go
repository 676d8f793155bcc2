package engine

import (
	"context"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/ring"
	"github.com/peercache/peercache/internal/wire"
)

// fetchMargin is how much longer than a load a fetch may take: the owner counts LoadTimeout
// from when its loader starts.
const fetchMargin = 2 * time.Second

// A fetcher gets the values of a cache on a node from their owners.
//
// Usually a fetch needs no goroutine: the caller sends the first owner a request, and the
// goroutine that reads the answer ends the flights. Only if the first owner fails does a
// failover continue.
type fetcher struct {
	*part
	loader *loader
	peeker *peeker
	hedger *hedger // nil in a cache without replicas
	tracer *tracer // nil if nothing is traced
	unable unablePeers

	open  context.Context // ends at Close
	close context.CancelFunc

	undecodable clock.Limiter // of the warning about values that cannot be decoded
	timer       timer
}

func newFetcher(p *part, l *loader, spans *tracer) *fetcher {
	t := &fetcher{part: p, loader: l, peeker: &peeker{p, l}, tracer: spans}
	t.open, t.close = context.WithCancel(context.Background())
	if p.cfg.Replicas > 0 {
		t.hedger = &hedger{part: p, peeker: t.peeker}
	}
	return t
}

// join joins the flight of a key, or adds a new one to begun: a load if this process owns the key, otherwise a fetch.
func (t *fetcher) join(ctx context.Context, key string, begun *started) (*flight, error) {
	r := t.ring()
	if !r.Stage.ServesMemory() {
		return t.joinAsClient(ctx, key, begun)
	}
	owner := r.Owner(t.Hash(key))
	if owner == r.URL {
		return t.loader.join(key, r.Version, r.Stage.KeepsFullTTL(), begun)
	}
	f, isNew, err := t.store.flights.join(fetchFlight, key, r.Version, false, begun.joiner(t.cfg))
	if isNew {
		begun.addFetch(f, owner)
	}
	return f, err
}

// joinAsClient gives each Get a flight of its own: one that is running may have begun
// before an invalidation of which the client does not hear.
func (t *fetcher) joinAsClient(ctx context.Context, key string, begun *started) (*flight, error) {
	owner := t.refresh(ctx).Owner(t.Hash(key))
	if owner == ring.NoOwner {
		return t.joinFallback(key, 0, false, begun)
	}
	f, err := t.store.flights.alone(fetchFlight, key)
	if f != nil {
		begun.addFetch(f, owner)
	}
	return f, err
}

// joinFallback joins the load of a key whose owners could not provide its value. It counts the load if
// it is new and own is false.
func (t *fetcher) joinFallback(key string, version uint32, own bool, begun *started) (f *flight, err error) {
	before := len(begun.loads)
	if !t.isClient() {
		f, err = t.loader.join(key, version, own, begun)
	} else if f, err = t.store.flights.alone(loadFlight, key); f != nil {
		begun.addLoad(f)
	}
	if !own && len(begun.loads) > before {
		f.shard.fallbackLoads.Add(1)
	}
	return f, err
}

// run runs new flights and does not wait.
func (t *fetcher) run(ctx context.Context, begun *started) {
	t.peeker.load(ctx, begun.loads)
	switch first := begun.fetch; {
	case first.flight == nil:
	case len(begun.fetches) > 0:
		t.fetchAll(ctx, append(begun.fetches, first))
	case t.cluster.Admit(first.owner):
		q := t.newSingleRequest(ctx, first.owner, first.flight)
		q.Reads = begun.waits && t.hedger == nil // a replica's answer must reach the caller too
		t.cluster.Ask(first.owner, &q.Query)
		t.hedger.watch(first.owner, first.flight)
	default:
		t.failOver(ctx, "", false, []*flight{first.flight})
	}
}

// fetchAll sends one request to each owner. Keys that do not fit into one request, or whose
// first owner cannot be asked, are left to a failover.
func (t *fetcher) fetchAll(ctx context.Context, fetches []startedFetch) {
	byOwner := make(map[string][]*flight)
	for _, f := range fetches {
		byOwner[f.owner] = append(byOwner[f.owner], f.flight)
	}
	for owner, flights := range byOwner {
		if len(flights) <= wire.MaxKeys && t.cluster.Admit(owner) {
			t.cluster.Ask(owner, &t.newRequest(ctx, owner, flights).Query)
			t.hedger.watch(owner, flights...)
			continue
		}
		t.failOver(ctx, "", false, flights)
	}
}

// failOver starts a goroutine that completes flights. tried is the first owner
// if it has failed already, otherwise "". unable says that it has not failed, but cannot load.
func (t *fetcher) failOver(ctx context.Context, tried string, unable bool, flights []*flight) {
	for _, f := range flights {
		f.share()
	}
	go runFailover(ctx, t, tried, unable, flights)
}

// reload starts a load of a key that the owner cannot load, and does not wait for it.
func (t *fetcher) reload(ctx context.Context, owner, key string) {
	r := t.ring()
	if !r.Stage.ServesMemory() {
		return // it would not keep the value
	}
	if f, isNew, _ := t.store.flights.join(fetchFlight, key, r.Version, false, anyJoiner); isNew {
		f.share()
		go func() { runFailover(t.tracer.only(ctx), t, owner, true, []*flight{f}) }() // the tracer is the user's code
	}
}

// newRequest returns a request for the keys of flights.
func (t *fetcher) newRequest(ctx context.Context, peer string, flights []*flight) *request {
	q := &request{flights: append([]*flight(nil), flights...)}
	q.Keys = make([]string, len(flights))
	return q.prepare(ctx, t, peer)
}

// newSingleRequest returns a request for a single key.
func (t *fetcher) newSingleRequest(ctx context.Context, peer string, f *flight) *request {
	if f.request == nil {
		f.request = new(request)
	}
	q := f.request
	q.one.flight[0] = f
	q.Keys, q.flights = q.one.key[:], q.one.flight[:]
	return q.prepare(ctx, t, peer)
}

// refresh returns the view of the cluster. A client may wait for the members first, but not beyond Close.
func (t *fetcher) refresh(ctx context.Context) *ring.Ring {
	if r := t.ring(); r.Stage.ServesMemory() {
		return r
	}
	ctx, stop := t.whileOpen(ctx)
	defer stop()
	return t.cluster.Refresh(ctx)
}

// whileOpen returns a context that also ends at Close, for a caller that waits for something else than a flight.
func (t *fetcher) whileOpen(ctx context.Context) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	forget := context.AfterFunc(t.open, cancel)
	return ctx, func() {
		forget()
		cancel()
	}
}

func (t *fetcher) warnOfCodec(cause error) {
	if t.undecodable.Allow() {
		t.cluster.Logger().Warn("peercache: cannot decode a peer's value: use the same codec on all nodes, or a new cache name",
			"cache", t.cfg.Name, "err", cause)
	}
}

// The methods below also work in a cache without a node, where t is nil.

// self returns the URL of this process.
func (t *fetcher) self() string {
	if t == nil {
		return ""
	}
	return t.ring().URL
}

func (t *fetcher) isOwner(key string) bool {
	return t == nil || t.ring().Owner(t.Hash(key)) == t.self()
}

// isClient reports whether this process serves nothing from memory to its own callers: see ring.Ring.
func (t *fetcher) isClient() bool { return t != nil && !t.ring().Stage.ServesMemory() }

func (t *fetcher) isFenced() bool { return t != nil && t.store.entries.fence.IsUp() }

// waitForFence waits if the fence is up, and reports whether it was and is down now.
func (t *fetcher) waitForFence(ctx context.Context) bool {
	if !t.isFenced() || t.isClient() {
		return false
	}
	ctx, stop := t.whileOpen(ctx)
	defer stop()
	return t.store.entries.fence.Wait(ctx)
}
