package engine

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/internal/clock"
)

// This file keeps a process whose loader is broken, by a wrong password or a poisoned pool, from failing the Gets of its peers.
// Without it, the process would fail its whole share of the keys, for as long as it lives.
//
// The rule is much like the outlier detection of a load balancer, but the process ejects itself, and only for loads:
//
//  1. A process is failing once its loads of failingKeys different keys have failed, and none has succeeded since.
//  2. A failing process answers its peers from memory. It declines a key that needs a load, with the answer of a process that has
//     another type of values (guests.go). The asker turns to a stand-in, which is the first process in the key's order of owners
//     that does not decline. The stand-in loads the key, and gives the entry to the owner.
//  3. An asker that is failing too insists, and the owner then loads the key. So if the origin is down for all, each key is still
//     loaded by its owner alone. Without this, an outage costs two to four times the loads.
//  4. Once in probeInterval, the process also loads a key that it declines, to learn whether its loader works again.
//
// So loads move, and no error is retried. The callers in the failing process still get its errors. If they did not, a bad release
// would look healthy, and its rollout would go on to the last process.
//
// The askers could instead count the errors of each owner, and pass over it. But an owner that hangs sends no error, and askers that
// avoid the owner would miss its entries and its Sets.

const (
	// failingKeys is how many keys must fail. They must differ, because one hot key that fails everywhere would otherwise be loaded
	// by several processes (TestBadKeysAddFewLoads). Each further key costs the peers a Get, and protects fewer small caches.
	failingKeys = 5

	// probeInterval bounds the loads that a failing process makes for its peers, and the time until it notices a repair (arbitrary).
	probeInterval = 5 * time.Second

	// warnAfter is how long a process has to be failing before a key that it declines leads to a warning. At the start of an outage of
	// the origin, all processes decline some keys, until their peers are failing too and insist.
	warnAfter = 10 * time.Second

	// reportFor is how long after its last failure a process reports that it is failing. Without further loads, nobody knows
	// whether it still is (arbitrary: long enough for a scrape of the metrics).
	reportFor = time.Minute
)

// A failureStreak has the loads of a cache that have failed since the last one that succeeded. The zero value is ready.
//
//	state    fields                       ends with
//	working  hasFailures is false         a failure
//	suspect  keys has 1 to 4 elements     a success, or the fifth key
//	failing  isComplete is true            a success
type failureStreak struct {
	hasFailures, isComplete atomic.Bool // written under mu, so that a healthy process needs no lock

	mu          sync.Mutex // guards the fields below
	keys        []uint64   // the hashes of the different keys
	hasHung     bool       // one of the loads has taken half of LoadTimeout or more
	since       int64      // when the process became failing
	lastFailure int64
	nextProbe   int64
	owesWarning bool // it has declined a key after warnAfter, and no load has failed since
}

// noteSuccess notes a call of the loader that has returned a value or "not found" for a key.
func (s *failureStreak) noteSuccess() {
	if !s.hasFailures.Load() {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hasFailures.Store(false)
	s.isComplete.Store(false)
	s.keys = s.keys[:0]
	s.hasHung = false
	s.owesWarning = false
}

// noteFailure notes a call of the loader whose keys have all failed. hash is that of its first key. It reports whether to warn.
func (s *failureStreak) noteFailure(hash uint64, hasHung bool) (warn bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hasHung = s.hasHung || hasHung
	s.addLocked(hash)
	warn = s.owesWarning
	s.owesWarning = false
	return warn
}

// noteRefusal notes a load that has got no permit. That is not a failure of the loader, unless loads hang: a few of them may then hold all
// permits, so that no further key could fail (TestProcessWithFewPermitsThatHangIsPassedOver).
func (s *failureStreak) noteRefusal(hash uint64) {
	if !s.hasFailures.Load() {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hasHung {
		s.addLocked(hash)
	}
}

func (s *failureStreak) addLocked(hash uint64) {
	s.hasFailures.Store(true)
	s.lastFailure = clock.Now()
	if s.isComplete.Load() || slices.Contains(s.keys, hash) {
		return
	}
	s.keys = append(s.keys, hash)
	if len(s.keys) == failingKeys {
		s.since = s.lastFailure
		s.nextProbe = clock.After(s.since, probeInterval)
		s.isComplete.Store(true)
	}
}

// isFailing reports whether the process declines the loads of its peers, and insists on its own.
func (s *failureStreak) isFailing() bool { return s.isComplete.Load() }

// noteDeclined notes that a peer has to load a key in place of this process. It reports whether this process should load the key too,
// as a probe.
func (s *failureStreak) noteDeclined() (wantsProbe bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.isComplete.Load() { // a load has succeeded just now
		return false
	}
	at := clock.Now()
	if at >= clock.After(s.since, warnAfter) {
		s.owesWarning = true
	}
	if at < s.nextProbe {
		return false
	}
	s.nextProbe = clock.After(at, probeInterval)
	return true
}

// failingFor returns for how long the process has been failing. It is 0 if it is not, or if no load has failed within reportFor.
func (s *failureStreak) failingFor() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := clock.Now()
	if !s.isComplete.Load() || now > clock.After(s.lastFailure, reportFor) {
		return 0
	}
	return max(time.Duration(now-s.since), 1)
}
