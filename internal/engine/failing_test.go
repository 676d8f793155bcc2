package engine

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
)

func TestLoadThatHasHungSinceOutageCausesNoWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s failureStreak
		timeOut := func(hash uint64, began int64) (warn bool) {
			return s.noteFailure(slices.Values([]uint64{hash}), began, true)
		}
		inOutage := clock.Now()
		for hash := range uint64(failingKeys) {
			timeOut(hash, inOutage)
		}
		time.Sleep(warnAfter)

		s.noteDeclined(100)
		probeBegan := clock.Now()
		if timeOut(99, inOutage) {
			t.Error("a load that began before the key was declined causes a warning, want none")
		}

		time.Sleep(time.Second)
		s.noteDeclined(101)
		if !timeOut(100, probeBegan) {
			t.Error("the failure of the probe causes no warning, want one")
		}
	})
}

func TestOnlyEntryOfKeyThatHasFailedHereShowsThatLoaderIsBroken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const bad, other = 1, 2
		var s failureStreak
		for range failingKeys {
			s.noteFailure(slices.Values([]uint64{bad}), clock.Now(), false)
		}
		s.noteEntryOfPeer(other)
		if s.failingFor() > 0 {
			t.Error("the process reports that it is failing after a peer has pushed another key, want it to stay unsure")
		}
		s.noteEntryOfPeer(bad)
		if s.failingFor() == 0 {
			t.Error("the process stays unsure after a peer has loaded the key that fails here")
		}
	})
}

// The key cannot fail again before its ErrorTTL is over.
func TestExcuseOfBadKeyOutlastsErrorTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const bad, errorTTL = 1, 5 * excuseTime
		var s failureStreak
		s.noteFailure(slices.Values([]uint64{bad}), clock.Now(), false)
		s.noteSuccess(errorTTL)
		time.Sleep(errorTTL + excuseTime - time.Second)
		if !s.seemsBad(bad, errorTTL) {
			t.Error("the key has no excuse when it fails next")
		}
		time.Sleep(time.Second)
		if s.seemsBad(bad, errorTTL) {
			t.Error("the key is still excused a minute after its ErrorTTL")
		}
	})
}

func TestFreshAnswerEndsInsistingUntilNextFailure(t *testing.T) {
	const bad, other = 1, 2
	var s failureStreak
	fail := func() { s.noteFailure(slices.Values([]uint64{bad}), clock.Now(), false) }
	for range failingKeys {
		fail()
	}
	s.noteFreshAnswer(other)
	if !s.insists(bad) {
		t.Error("the process stops insisting after an answer for another key, which its owner may have loaded before the outage")
	}
	s.noteFreshAnswer(bad)
	if s.insists(bad) {
		t.Error("the process insists after a peer has answered the key that has failed")
	}
	fail()
	if !s.insists(bad) {
		t.Error("the process does not insist after a further failure")
	}
}
