package peercache

import "cmp"

// Some options and statistics have a second, deprecated name. Only this file reads or fills those
// fields, so they appear in no metric and on no page.
//
// The fields stand in their structs, and not in an embedded one, which would break composite literals
// such as Stats{HotHits: 1}.

// fromDeprecated returns the options with the values of deprecated fields under their current names.
func (o *Options) fromDeprecated() Options {
	opts := *o
	opts.CopyTTL = cmp.Or(o.CopyTTL, o.HotTTL)
	return opts
}

// withDeprecated returns s with its deprecated fields filled in.
func (s Stats) withDeprecated() Stats {
	s.HotHits = s.CopyHits
	s.LoadNanos = s.LoadTime.Nanoseconds()
	s.Orphans = s.FallbackLoads
	s.Peeked = s.HandoffHits
	s.Hedged = s.HedgeWins
	s.Handed = s.HandedOff
	s.Refused = s.StaleRejected
	s.Detached = s.Superseded
	s.Needed = s.LateInvalidations
	return s
}

// withDeprecated returns s with its deprecated fields filled in.
func (s NodeStats) withDeprecated() NodeStats {
	s.Tripped = s.BreakerTrips
	s.Silences = s.Timeouts
	s.Streams = s.Connections
	s.Rubbish = s.ProtocolErrors
	s.Twins = s.URLConflicts
	s.Partials = s.PartialErrors
	s.Pulled = s.Recovered
	s.Passed = s.Skipped
	s.Fences = s.Pauses
	s.Records = s.LogEntries
	s.RecordBytes = s.LogBytes
	s.Remembered = s.Tombstones
	s.Lost = s.FailedPeers
	return s
}
