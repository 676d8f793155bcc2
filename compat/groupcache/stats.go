package groupcache

import (
	"fmt"
	"math/bits"
	"strconv"
	"sync/atomic"

	"github.com/peercache/peercache"
)

// Stats are the statistics of a [Group] in this process since it was created. Each field reads the
// current value, even in a copy of the struct.
type Stats struct {
	Gets           AtomicInt // calls of Get, not counting the requests of peers
	CacheHits      AtomicInt // Gets answered from this process's memory
	PeerLoads      AtomicInt // values that peers have sent
	PeerErrors     AtomicInt // requests that peers have not answered, or answered with an error
	Loads          AtomicInt // Gets - CacheHits
	LoadsDeduped   AtomicInt // Loads that did not share the load of another caller
	LocalLoads     AtomicInt // calls of the getter that returned a value
	LocalLoadErrs  AtomicInt // calls of the getter that failed
	ServerRequests AtomicInt // values that peers have asked for
}

// An AtomicInt is an int64 that is safe for concurrent use. It is printed as a number, also in JSON.
// The zero value is a counter for the program's own use.
type AtomicInt struct {
	own  int64                     //nolint:modernize // an atomic.Int64 must not be copied, and programs copy Stats
	_    [8 - bits.UintSize/8]byte // makes the size a multiple of 8 on 32 bits, so that an AtomicInt which follows is aligned too
	read func() int64              // returns a figure of Stats
}

// Get returns the present value.
func (i *AtomicInt) Get() int64 {
	if i.read != nil {
		return i.read()
	}
	return atomic.LoadInt64(&i.own)
}

// Add adds n. It has no effect on the fields of a group's [Stats].
func (i *AtomicInt) Add(n int64) { atomic.AddInt64(&i.own, n) }

// String returns the present value in decimal.
func (i *AtomicInt) String() string { return strconv.FormatInt(i.Get(), 10) }

// Format implements [fmt.Formatter], so that %d and %v print the number.
func (i AtomicInt) Format(f fmt.State, verb rune) {
	if verb == 's' {
		verb = 'd'
	}
	fmt.Fprintf(f, fmt.FormatString(f, verb), i.Get())
}

// MarshalJSON implements [json.Marshaler].
func (i AtomicInt) MarshalJSON() ([]byte, error) { return []byte(i.String()), nil }

func (g *Group) newStats() Stats {
	figure := func(f func(s peercache.Stats) int64) AtomicInt {
		return AtomicInt{read: func() int64 { return f(g.figures()) }}
	}
	return Stats{
		Gets:           figure(func(s peercache.Stats) int64 { return s.Gets }),
		CacheHits:      figure(func(s peercache.Stats) int64 { return s.Hits }),
		PeerLoads:      figure(func(s peercache.Stats) int64 { return s.PeerGets - s.PeerErrors }),
		PeerErrors:     figure(func(s peercache.Stats) int64 { return s.PeerErrors }),
		Loads:          figure(func(s peercache.Stats) int64 { return s.Gets - s.Hits }),
		LoadsDeduped:   figure(func(s peercache.Stats) int64 { return s.Loads + s.PeerGets - s.PeerErrors }),
		LocalLoads:     figure(func(s peercache.Stats) int64 { return s.Loads - s.LoadErrors }),
		LocalLoadErrs:  figure(func(s peercache.Stats) int64 { return s.LoadErrors }),
		ServerRequests: figure(func(s peercache.Stats) int64 { return s.Served }),
	}
}

// figures returns the sums over both caches. A repeated Get counts once, and as an error of its peer.
func (g *Group) figures() peercache.Stats {
	s, repeats := g.alone.Stats(), g.repeats.Load()
	if shared := g.shared.Load(); shared != nil {
		more := shared.Stats()
		s.Gets += more.Gets - repeats
		s.Hits += more.Hits
		s.CopyHits += more.CopyHits
		s.PeerGets += more.PeerGets
		s.PeerErrors += more.PeerErrors + repeats
		s.Loads += more.Loads
		s.LoadErrors += more.LoadErrors
		s.Served += more.Served
		s.Evictions += more.Evictions
		s.Entries, s.Bytes = more.Entries, more.Bytes
	}
	return s
}

// A CacheType selects the statistics that [Group.CacheStats] returns.
type CacheType int

const (
	// MainCache is the part of a group with the values that this process owns. Its size includes the
	// HotCache.
	MainCache CacheType = iota + 1

	// HotCache is the part of a group with local copies of values that other processes own.
	HotCache
)

// CacheStats are the statistics of a part of a [Group].
type CacheStats struct {
	Bytes     int64 // memory, as the limit of NewGroup counts it
	Items     int64 // values
	Gets      int64 // times that a Get of this process looked there
	Hits      int64 // times that it found the value
	Evictions int64 // values dropped to make room for others
}

// CacheStats returns the statistics of a part of the group in this process. For the HotCache, only Gets
// and Hits are filled in.
func (g *Group) CacheStats(which CacheType) CacheStats {
	s := g.figures()
	hits := s.Hits - s.CopyHits
	switch which {
	case MainCache:
		return CacheStats{Bytes: s.Bytes, Items: s.Entries, Gets: s.Gets, Hits: hits, Evictions: s.Evictions}
	case HotCache:
		return CacheStats{Gets: s.Gets - hits, Hits: s.CopyHits}
	default:
		return CacheStats{}
	}
}
