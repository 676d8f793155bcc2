package peercache

import (
	"time"

	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/verify"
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
	Loads         int64         // keys passed to the loader, but not by Verify and VerifyEvery
	LoadErrors    int64         // of these, failed; "not found" is no failure
	LoadCalls     int64         // calls of the loader that have returned, also those that verify; a batch loader gets many keys in each
	LoadTime      time.Duration // time spent in these calls
	Overloads     int64         // keys rejected because they would have waited too long for MaxLoads or the Limiter, or because their loads hang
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

	Verified   int64 // entries that VerifyEvery has compared with the origin
	Mismatches int64 // of these, different, and still so seconds later: a change lacks its Remove
	Unstable   int64 // entries that could not be compared, because two loads of the key differed from each other, or only in the order of a slice

	Evictions   int64 // entries evicted to make room for others
	Expirations int64 // entries dropped because they had expired
	Entries     int64 // entries held now, copies, remembered "not found" and remembered errors included
	Bytes       int64 // keys, values and bookkeeping held now, at most MaxBytes
	MaxBytes    int64 // the limit now, as Resize may have changed it; at most the node's

	RunningLoads int64 // calls of the loader that run now, also those that wait for other keys
	QueuedLoads  int64 // keys that wait because MaxLoads or the Limiter is reached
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

// statsOf returns the statistics of an engine and its verifier under their public names.
func statsOf(s engine.Stats, v verify.Stats) Stats {
	loads := Histogram(s.LoadDurations)
	return Stats{
		Gets: s.Gets, Hits: s.Hits, CopyHits: s.CopyHits, StaleHits: s.StaleHits,
		Loads: s.Loads, LoadErrors: s.LoadErrors, LoadCalls: loads.Count(), LoadTime: loads.Sum,
		Overloads: s.Overloads, FallbackLoads: s.FallbackLoads,
		PeerGets: s.PeerGets, PeerErrors: s.PeerErrors, Served: s.Served,
		HandoffHits: s.HandoffHits, Hedges: s.Hedges, HedgeWins: s.HedgeWins, HandedOff: s.HandedOff,
		StaleRejected: s.StaleRejected, Superseded: s.Superseded, LateInvalidations: s.LateInvalidations,
		Verified: v.Verified, Mismatches: v.Mismatches, Unstable: v.Unstable,
		Evictions: s.Evictions, Expirations: s.Expirations, Entries: s.Entries, Bytes: s.Bytes, MaxBytes: s.MaxBytes,
		RunningLoads: s.RunningLoads, QueuedLoads: s.QueuedLoads, MaxLoads: s.MaxLoads,
		LoadDurations: loads, FetchDurations: Histogram(s.FetchDurations),
	}.withDeprecated()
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
	Flushes        int64         // times that caches were emptied because no log had their missed invalidations
	Pauses         int64         // times that the process paused or its clock jumped, by over 1.5 s; it syncs before it serves from memory again
	Lag            time.Duration // how long invalidations have been known to be missing; 0 if none are
	LogEntries     int64         // invalidations in the log
	LogBytes       int64         // memory of these
	Tombstones     int64         // keys, in all caches, whose recent invalidations are remembered
	Strangers      int64         // packets, connections and requests refused because they came from outside the cluster
	FailedPeers    int64         // members that died or were cut off; the node goes on trying to reach them
	RingDigest     uint64        // identifies the members and the owner of each key; all members that agree have the same; 0 on a node that is no member

	Bytes    int64 // held now by all caches together, also by those that were just closed
	MaxBytes int64 // the limit of Bytes, as in NodeOptions; 0 if there is none

	RunningLoads int64 // calls of loaders that run now under the Limiters of the caches; a Limiter without a limit does not count
	MaxLoads     int64 // the sum of the limits of these Limiters; 0 if there is none

	// CutOff is how long this process has known that it is cut off from all its peers, and 0 if it is not. Meanwhile it
	// misses their Removes, and so loads a value again when that is 10 seconds old.
	CutOff time.Duration

	LeftBehind      int64 // entries that this node failed to hand off: their holder had no room, Leave ended first, or none followed a Close
	PeersLeftBehind int64 // the same of peers that have left; each tells one node, because its own statistics end with it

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
	r, requests, inv, caches := n.current.load(), n.senders.stats(), n.invalidations.Stats(), n.caches.Stats()
	s := NodeStats{
		Peers:          int64(len(n.Peers())),
		RingVersion:    int64(r.Version),
		RingDigest:     r.Digest(),
		Failovers:      caches.Failovers,
		Skips:          caches.Skips,
		Tombstones:     caches.Tombstones,
		Breakers:       int64(len(n.senders.transport().Avoided())),
		BreakerTrips:   requests.BreakerTrips,
		Timeouts:       requests.Timeouts,
		Connections:    requests.Connections,
		ProtocolErrors: requests.ProtocolErrors,
		Strangers:      n.handshake.strangerCount(),
		PartialErrors:  inv.PartialErrors,
		Pending:        inv.Pending,
		Recovered:      inv.Recovered,
		Skipped:        inv.Skipped,
		Flushes:        inv.Flushes,
		Pauses:         inv.Pauses,
		Lag:            inv.Lag,
		CutOff:         inv.CutOff,
		LogEntries:     inv.LogEntries,
		LogBytes:       inv.LogBytes,
	}
	s.RunningLoads, s.MaxLoads = caches.RunningLoads, caches.MaxLoads
	s.Bytes, s.MaxBytes = caches.Bytes, n.opts.MaxBytes
	if n.memory != nil {
		s.Bytes = n.memory.Bytes() // of one instant, so that it never exceeds the limit
	}
	moves := n.caches.Mover().Stats()
	s.LeftBehind, s.PeersLeftBehind = moves.LeftBehind+caches.LeftBehind, moves.PeersLeftBehind
	if g := n.gossiping(); g != nil {
		gossip := g.Stats()
		s.Health, s.Rejected, s.FailedPeers, s.URLConflicts = gossip.Health, gossip.Rejected, gossip.FailedPeers, gossip.URLConflicts
	}
	return s.withDeprecated()
}

// A Histogram counts durations by their length. The difference of two histograms, count by count, has
// the durations between them.
type Histogram struct {
	// Counts has a count for each of the Bounds: of the durations up to it that are longer than the bound
	// before. The last count is of those that are longer than all bounds.
	Counts [len(engine.DurationBounds) + 1]int64

	Sum time.Duration // of all durations
}

// Bounds returns the upper bounds of all Counts but the last: 100 µs, 250 µs, 500 µs, 1 ms and so on, up
// to 10 s. They are the same in all histograms.
func (Histogram) Bounds() [len(engine.DurationBounds)]time.Duration { return engine.DurationBounds }

// Count returns the number of all durations.
func (h Histogram) Count() int64 {
	var n int64
	for _, c := range h.Counts {
		n += c
	}
	return n
}
