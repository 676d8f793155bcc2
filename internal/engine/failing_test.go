package engine

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/clock"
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
