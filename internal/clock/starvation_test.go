package clock

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestProcessWithPunctualTimersIsNotStarved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Starvation
		for range 1000 {
			if s.IsStarved() {
				t.Fatal("the process counts as starved")
			}
			time.Sleep(7 * time.Millisecond)
		}
		time.Sleep(time.Hour)
		if s.IsStarved() || (*Starvation)(nil).IsStarved() {
			t.Error("the process counts as starved after a quiet hour, or without a Starvation")
		}
	})
}

func TestLateTimerMakesProcessStarvedForSomeSeconds(t *testing.T) {
	for name, wait := range map[string]time.Duration{"the timer has run": 2 * sampleTime, "the timer has not run yet": 0} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var s Starvation
				s.IsStarved()
				s.due.Add(-int64(sampleTime + 2*lateLimit)) // no timer is late in a bubble, so it was due earlier
				time.Sleep(wait)
				if !s.IsStarved() {
					t.Error("the process does not count as starved")
				}
				time.Sleep(starvedTime + sampleTime)
				if s.IsStarved() {
					t.Error("the process still counts as starved")
				}
			})
		})
	}
}
