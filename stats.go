package peercache

import (
	"context"
	"errors"
	"math/bits"
	"runtime"
	"slices"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/lru"
)

// Stats are the statistics of a cache since it was made. The fields are read one after the other,
// not at one instant. Counters never fall.
//
// Each process counts its own. The hit ratio of the whole cluster, which is the share of Gets that did not
// reach the origin, is 1 - (sum of Loads) / (sum of Gets) over all processes. Hits / Gets is the share that
// this process answered from its own memory. LoadTime / LoadCalls is the mean duration of a call of the loader.
type Stats struct {
	Gets          int64         // keys requested by Get and GetMany
	Hits          int64         // of these, answered from this process's memory, copies included
	CopyHits      int64         // of the hits, from copies of other nodes' entries
	StaleHits     int64         // of the hits, from expired entries that StaleFor allows
	Loads         int64         // keys passed to the loader
	LoadErrors    int64         // of these, failed; "not found" is no failure
	LoadCalls     int64         // calls of the loader that have returned; a batch loader gets many keys in each
	LoadTime      time.Duration // time spent in these calls
	Overloads     int64         // keys rejected because MaxLoads was reached and the queue was full or slow, or because their loads hang
	FallbackLoads int64         // keys loaded here because no owner could answer, or its value could not be decoded
	PeerGets      int64         // keys requested from peers
	PeerErrors    int64         // of these, not answered: the peer failed, timed out or refused
	Served        int64         // keys that peers requested from this process

	HandoffHits       int64 // loads avoided because a previous owner had the entry in memory
	Hedges            int64 // keys requested from a replica too, because their owner was slow
	HedgeWins         int64 // of these, answered by the replica first
	HandedOff         int64 // entries sent to other nodes, as new owners or replicas
	StaleRejected     int64 // entries from other nodes rejected because they were older than an invalidation
	Superseded        int64 // loads and fetches overtaken by a Set, Remove, RemovePrefix or Clear
	LateInvalidations int64 // keys invalidated because a peer's request showed that an invalidation had been missed

	Evictions   int64 // entries evicted to make room for others
	Expirations int64 // entries dropped because they had expired
	Entries     int64 // entries held now, copies, remembered "not found" and remembered errors included
	Bytes       int64 // keys, values and bookkeeping held now, at most MaxBytes
	MaxBytes    int64 // the limit now, as Resize may have changed it

	RunningLoads int64 // calls of the loader that run now, without those that wait for other keys
	QueuedLoads  int64 // keys that wait because MaxLoads calls run
	MaxLoads     int64 // the limit, as in Options; math.MaxInt32 if there is none

	LoadDurations  Histogram // of the LoadCalls
	FetchDurations Histogram // of about one in 16 requests for values to peers, with the loads that these wait for

	HotHits   int64 `json:"-"` // Deprecated: Use CopyHits.
	LoadNanos int64 `json:"-"` // Deprecated: Use LoadTime.
	Orphans   int64 `json:"-"` // Deprecated: Use FallbackLoads.
	Peeked    int64 `json:"-"` // Deprecated: Use HandoffHits.
	Hedged    int64 `json:"-"` // Deprecated: Use HedgeWins.
	Handed    int64 `json:"-"` // Deprecated: Use HandedOff.
	Refused   int64 `json:"-"` // Deprecated: Use StaleRejected.
	Detached  int64 `json:"-"` // Deprecated: Use Superseded.
	Needed    int64 `json:"-"` // Deprecated: Use LateInvalidations.
}

// counters are the statistics of one shard of a store. Each shard has its own, so that cores that
// work on different keys do not write to the same cache line.
type counters struct {
	staleHits                      atomic.Int64
	loads, loadErrors              atomic.Int64
	overloads, fallbackLoads       atomic.Int64
	peerErrors, served             atomic.Int64
	superseded, lateInvalidations  atomic.Int64
	handoffHits, hedges, hedgeWins atomic.Int64
	handedOff, staleRejected       atomic.Int64

	peerGets atomic.Int64 // next to the shard's mutex, which a fetch locks too
}

// getCounters count Gets. Each goroutine uses one of several stripes, so that processors seldom write to
// the same cache line. A Get is counted once, when its result is known: no counter ever falls.
type getCounters []getStripe

type getStripe struct {
	entryHits, copyHits, misses atomic.Int64

	_ [104]byte // two lines, because processors fetch them in pairs
}

// stripesPerProc makes it unlikely that two running goroutines share a stripe.
const stripesPerProc = 16

func newGetCounters() getCounters {
	return make(getCounters, 1<<bits.Len(uint(stripesPerProc*runtime.GOMAXPROCS(0)-1)))
}

// stripe returns that of the calling goroutine. The address of its stack tells it from other goroutines.
// The smallest stacks have 2 KiB.
func (g getCounters) stripe() *getStripe {
	var here byte
	x := uint64(uintptr(unsafe.Pointer(&here))>>11) * 0x9e3779b97f4a7c15
	return &g[x>>32&uint64(len(g)-1)]
}

func (g getCounters) hit(copied bool) {
	if copied {
		g.stripe().copyHits.Add(1)
		return
	}
	g.stripe().entryHits.Add(1)
}

func (g getCounters) miss() { g.stripe().misses.Add(1) }

func (s *Stats) add(c *counters) {
	s.StaleHits += c.staleHits.Load()
	s.LoadErrors += c.loadErrors.Load() // a part before its whole, so that it is never the greater
	s.Loads += c.loads.Load()
	s.Overloads += c.overloads.Load()
	s.FallbackLoads += c.fallbackLoads.Load()
	s.PeerErrors += c.peerErrors.Load()
	s.PeerGets += c.peerGets.Load()
	s.Served += c.served.Load()
	s.HandoffHits += c.handoffHits.Load()
	s.HedgeWins += c.hedgeWins.Load()
	s.Hedges += c.hedges.Load()
	s.HandedOff += c.handedOff.Load()
	s.StaleRejected += c.staleRejected.Load()
	s.Superseded += c.superseded.Load()
	s.LateInvalidations += c.lateInvalidations.Load()
}

// count adds the Gets and the state of the LRU. It is called after add, so that Hits includes all
// StaleHits.
func (s *Stats) count(gets getCounters, items *lru.Cache[record]) {
	for i := range gets {
		s.Hits += gets[i].entryHits.Load()
		s.CopyHits += gets[i].copyHits.Load()
		s.Gets += gets[i].misses.Load()
	}
	s.Hits += s.CopyHits
	s.Gets += s.Hits
	st := items.Stats()
	s.Evictions, s.Expirations = st.Evictions, st.Expirations
	s.Entries, s.Bytes = int64(items.Len()), items.Bytes()
}

// NodeStats are the statistics of a node since it was made, and its current state.
type NodeStats struct {
	Peers          int64         // active members, as in Node.Peers
	RingVersion    int64         // views of the cluster built so far
	Health         int64         // gossip's measure of its own slowness: 0 is best, see Lifeguard (Dadgar et al., 2018)
	Failovers      int64         // keys whose owner was asked and failed to answer
	Skips          int64         // keys whose owner was not asked because its circuit breaker was open
	Breakers       int64         // peers whose circuit breaker is open now
	BreakerTrips   int64         // times that a circuit breaker has opened
	Timeouts       int64         // requests abandoned because the peer sent nothing for too long
	Connections    int64         // open connections for requests to peers; those of plain HTTP are not counted
	ProtocolErrors int64         // connections closed because the peer sent malformed messages
	Rejected       int64         // times that a member was kept out of the ring; the log has the reasons
	URLConflicts   int64         // URLs shared by several live processes: for seconds after a restart, otherwise a mistake
	PartialErrors  int64         // calls of Set, Remove, RemovePrefix and Clear that not all peers acknowledged in time
	Pending        int64         // invalidations not yet acknowledged, counted once for each peer
	Recovered      int64         // missed invalidations that another peer provided later
	Skipped        int64         // missed invalidations that no peer has
	Flushes        int64         // times that all caches were emptied because no log had the missed invalidations
	Pauses         int64         // times that the process paused or its clock jumped, by over 1.5 s; it syncs before it serves from memory again
	Lag            time.Duration // how long invalidations have been known to be missing; 0 if none are
	LogEntries     int64         // invalidations in the log
	LogBytes       int64         // memory of these
	Tombstones     int64         // keys, in all caches, whose recent invalidations are remembered
	Strangers      int64         // packets, connections and requests refused because they came from outside the cluster
	FailedPeers    int64         // members that died or were cut off; the node goes on trying to reach them
	RingDigest     uint64        // identifies the members and the owner of each key; all members that agree have the same; 0 on a node that is no member

	Tripped     int64 `json:"-"` // Deprecated: Use BreakerTrips.
	Silences    int64 `json:"-"` // Deprecated: Use Timeouts.
	Streams     int64 `json:"-"` // Deprecated: Use Connections.
	Rubbish     int64 `json:"-"` // Deprecated: Use ProtocolErrors.
	Twins       int64 `json:"-"` // Deprecated: Use URLConflicts.
	Partials    int64 `json:"-"` // Deprecated: Use PartialErrors.
	Pulled      int64 `json:"-"` // Deprecated: Use Recovered.
	Passed      int64 `json:"-"` // Deprecated: Use Skipped.
	Fences      int64 `json:"-"` // Deprecated: Use Pauses.
	Records     int64 `json:"-"` // Deprecated: Use LogEntries.
	RecordBytes int64 `json:"-"` // Deprecated: Use LogBytes.
	Remembered  int64 `json:"-"` // Deprecated: Use Tombstones.
	Lost        int64 `json:"-"` // Deprecated: Use FailedPeers.
}

// Stats returns the node's statistics.
func (n *Node) Stats() NodeStats {
	r, requests, inv := n.view(), n.requests.Stats(), n.invalidations.Stats()
	if c := n.asClient.Load(); c != nil {
		more := c.requests.Stats()
		requests.BreakerTrips += more.BreakerTrips
		requests.Timeouts += more.Timeouts
		requests.Connections += more.Connections
		requests.ProtocolErrors += more.ProtocolErrors
	}
	s := NodeStats{
		Peers:          int64(len(n.Peers())),
		RingVersion:    int64(r.version),
		RingDigest:     r.digest(),
		Failovers:      n.failovers.Load(),
		Skips:          n.skips.Load(),
		Breakers:       int64(len(n.sender().Avoided())),
		BreakerTrips:   requests.BreakerTrips,
		Timeouts:       requests.Timeouts,
		Connections:    requests.Connections,
		ProtocolErrors: requests.ProtocolErrors,
		Strangers:      n.refusals.Load(),
		PartialErrors:  inv.PartialErrors,
		Pending:        inv.Pending,
		Recovered:      inv.Recovered,
		Skipped:        inv.Skipped,
		Flushes:        inv.Flushes,
		Pauses:         inv.Pauses,
		Lag:            inv.Lag,
		LogEntries:     inv.LogEntries,
		LogBytes:       inv.LogBytes,
	}
	for _, e := range n.engines() {
		s.Tombstones += e.store.countTombstones()
	}
	if g := n.gossiping(); g != nil {
		gossip := g.Stats()
		s.Health, s.Rejected, s.FailedPeers, s.URLConflicts = gossip.Health, gossip.Rejected, gossip.FailedPeers, gossip.URLConflicts
	}
	return s.withDeprecated()
}

// histogramBounds cover a fetch on a fast network and a load that takes as long as LoadTimeout. Each is
// two to two and a half times the one before, so that an estimated percentile is as close as that.
var histogramBounds = [...]time.Duration{
	100 * time.Microsecond, 250 * time.Microsecond, 500 * time.Microsecond,
	time.Millisecond, 2500 * time.Microsecond, 5 * time.Millisecond,
	10 * time.Millisecond, 25 * time.Millisecond, 50 * time.Millisecond,
	100 * time.Millisecond, 250 * time.Millisecond, 500 * time.Millisecond,
	time.Second, 2500 * time.Millisecond, 5 * time.Second,
	10 * time.Second,
}

// A Histogram counts durations by their length. The difference of two histograms, count by count, has
// the durations between them.
type Histogram struct {
	// Counts has a count for each of the Bounds: of the durations up to it that are longer than the bound
	// before. The last count is of those that are longer than all bounds.
	Counts [len(histogramBounds) + 1]int64

	Sum time.Duration // of all durations
}

// Bounds returns the upper bounds of all Counts but the last: 100 µs, 250 µs, 500 µs, 1 ms and so on, up
// to 10 s. They are the same in all histograms.
func (Histogram) Bounds() [len(histogramBounds)]time.Duration { return histogramBounds }

// Count returns the number of all durations.
func (h Histogram) Count() int64 {
	var n int64
	for _, c := range h.Counts {
		n += c
	}
	return n
}

// A timer is a Histogram that counts. It is for calls that take microseconds at least: all processors
// write to the same cache lines.
type timer struct {
	counts [len(histogramBounds) + 1]atomic.Int64
	sum    atomic.Int64
}

func (t *timer) add(d time.Duration) {
	i, _ := slices.BinarySearch(histogramBounds[:], d)
	t.sum.Add(int64(d))
	t.counts[i].Add(1)
}

func (t *timer) histogram() Histogram {
	var h Histogram
	for i := range t.counts {
		h.Counts[i] = t.counts[i].Load()
	}
	h.Sum = time.Duration(t.sum.Load())
	return h
}

// A Tracer follows the Gets that memory does not answer, through this process and others. Module
// telemetry/peercacheotel has one for OpenTelemetry. The node calls its methods on any goroutine, several
// at a time. They must not use the cache.
type Tracer interface {
	// Start begins a span. It belongs to the span that ctx has, and the returned context has the new
	// one. The returned function ends it, with the error if there was one.
	Start(ctx context.Context, s Span) (context.Context, func(err error))

	// Inject returns the span that ctx has, as it travels to a peer, in MaxTrace bytes at most. It returns nil
	// if the span is not recorded: then the peer records none either.
	Inject(ctx context.Context) []byte

	// Extract returns a context with a peer's span. A peer may send anything.
	Extract(ctx context.Context, span []byte) context.Context
}

// A Span is a part of the way of a Get.
type Span struct {
	Operation string   // one of the constants below
	Cache     string   // its name
	Peer      string   // of a Fetch: the URL of the node that is asked
	Keys      []string // not to be changed; they may be personal data
	Shared    []byte   // of a Get that waits for the loads or fetches of another one: that one's span, or nil
}

// The operations of a [Span].
const (
	SpanGet   = "get"   // a Get or GetMany waits, because memory did not answer
	SpanFetch = "fetch" // this node asks a peer for values
	SpanServe = "serve" // this node answers a peer
	SpanLoad  = "load"  // the loader runs; its context has the span
)

// errPanicked is the error of the span of a loader that panicked. The callers get a PanicError.
var errPanicked = errors.New("peercache: loader panicked")

// MaxTrace is how many bytes a span may have that travels to a peer.
const MaxTrace = 256

// traced begins the span of a Get that waits for flights. begun are those that it starts itself.
func (e *engine) traced(ctx context.Context, flights map[string]*flight, begun *started) (context.Context, func(error)) {
	s := Span{Operation: SpanGet, Cache: e.name}
	var own []*flight
	for _, f := range flights {
		s.Keys = append(s.Keys, f.key) // not the caller's string: a span outlives the Get
		if begun.has(f) {
			own = append(own, f)
		} else if other := f.trace.Load(); other != nil && s.Shared == nil {
			s.Shared = *other
		}
	}
	slices.Sort(s.Keys)
	ctx, end := e.tracer.Start(ctx, s)
	if trace := e.tracer.Inject(ctx); trace != nil {
		for _, f := range own {
			f.trace.Store(&trace)
		}
	}
	return ctx, end
}

// has reports whether a flight is among the new ones.
func (s *started) has(f *flight) bool {
	return s.fetch.flight == f || slices.Contains(s.loads, f) ||
		slices.ContainsFunc(s.fetches, func(other startedFetch) bool { return other.flight == f })
}

// trace begins the span of a request to a peer.
func (p *peerFetch) trace(t Tracer) {
	ctx, end := t.Start(p.Context, Span{Operation: SpanFetch, Cache: p.Cache, Peer: p.peer, Keys: slices.Clone(p.Keys)})
	if trace := t.Inject(ctx); len(trace) > 0 {
		p.Extra().Trace = trace
	}
	p.endSpan = end
}

// An untracedKey marks the context of a peer's request that has no span. Its loads get none either: each
// would be a trace of its own, however few Gets are sampled.
type untracedKey struct{}

// traceOnly returns a context that has the span of ctx, and none of its other values.
func (e *engine) traceOnly(ctx context.Context) context.Context {
	if e.tracer == nil {
		return context.Background()
	}
	if span := e.tracer.Inject(ctx); len(span) > 0 {
		return e.tracer.Extract(context.Background(), span)
	}
	return context.WithValue(context.Background(), untracedKey{}, true)
}

// traceServe begins the span of a peer's request, if the peer records one. Otherwise end is nil.
func (e *engine) traceServe(ctx context.Context, q *transport.Get) (_ context.Context, end func(error)) {
	if e.tracer == nil {
		return ctx, nil
	}
	if len(q.Trace) == 0 || len(q.Trace) > MaxTrace {
		return context.WithValue(ctx, untracedKey{}, true), nil
	}
	keys := make([]string, len(q.Keys))
	for i, key := range q.Keys {
		keys[i] = string(key)
	}
	return e.tracer.Start(e.tracer.Extract(ctx, q.Trace), Span{Operation: SpanServe, Cache: e.name, Keys: keys})
}
