package invalidation

import (
	"time"

	"github.com/peercache/peercache/internal/clock"
)

const (
	// trialInterval is the time between two trials. A trial that finds no workers lasts two workerGap on average, so 3 % of
	// the calls go directly.
	trialInterval = time.Second

	// longestTrial ends a trial, because the calls may have become more frequent for another reason.
	longestTrial = 16 * time.Second
)

// A trial finds out whether the rounds hold back the callers of this process, as they do with a pool of workers. Now and then
// it lets all calls go directly, and goes on with that for as long as they come at least twice as often as before.
type trial struct {
	shared int   // calls that have gone through the relay since the last trial
	since  int64 // when the first of them began

	began, until int64
	credit       time.Duration // by which a call extends the trial: half of the time between two shared calls
}

// takes notes a call that would go through the relay, and reports whether it goes directly for the trial.
func (t *trial) takes(now int64) bool {
	if now < t.until {
		t.until = min(clock.After(t.until, t.credit), clock.After(now, busyWindow), clock.After(t.began, longestTrial))
		return true
	}
	if t.shared++; t.shared == 1 {
		t.since = now
	}
	return false
}

// beginIfDue is called when a call returns, which is when workers go on.
func (t *trial) beginIfDue(now int64) {
	took := time.Duration(now - t.since)
	if t.shared == 0 || took < trialInterval {
		return
	}
	if gap := took / time.Duration(t.shared); gap < roundInterval*9/8 { // a worker makes a call in each round
		t.began, t.until, t.credit = now, clock.After(now, workerGap), gap/2
	}
	t.shared = 0
}
