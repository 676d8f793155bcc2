package invalidation

import (
	"time"

	"github.com/peercache/peercache/internal/clock"
)

// How long the relay's rounds wait for further calls. Independent callers arrive all the time, so a longer wait saves more requests.
// The callers of a closed loop, such as a script behind a load balancer, come back soon after their round, and the rest of the wait
// only slows them. So a round waits in full only if the last ones have earned that, by the calls that joined them late.
//
// A wait in proportion to the last round's savings would not do. A pool of 32 scripts fills each round, and so would earn the longest
// wait. And short rounds do not show what a long one would save, so 16 processes with 300 writes a second would share nothing.

const (
	// roundInterval is the time between two rounds that wait in full. So a member gets 40 requests a second whatever the rate of
	// writes, and a call waits 13 ms on average.
	roundInterval = 25 * time.Millisecond

	// shortInterval is the least time between other rounds. It is about one round trip, and bounds the work of the relay.
	shortInterval = time.Millisecond

	// lateTime is the last part of a full wait. A closed loop whose calls come as late as that keeps half of its rate.
	lateTime = roundInterval * 2 / 5

	// minLateSavings is how many requests the late calls of a round must save: 3,200 a second, or 210 writes a second of 16 processes.
	// A single script among independent callers is too few calls to show. Below this rate, it matters more than the savings.
	minLateSavings = 32

	// maxEarlyPerLate bounds the early calls for each late one. Independent callers make 1.5. With 3, half of all calls are from
	// closed loops.
	maxEarlyPerLate = 3

	// averagedRounds is over how many rounds the calls are averaged, so that chance seldom ends the waiting (by simulation).
	averagedRounds = 8

	// If the wait was not earned, rounds are short for a pause. Then one round waits in full, to see whether it pays now. The pause
	// doubles from firstShortPause to lastShortPause, so these rounds take 2.5 % of a closed loop's time.
	firstShortPause = 2 * roundInterval
	lastShortPause  = time.Second
)

// A pacing decides when the rounds of a relay are sent.
type pacing struct {
	sentAt      int64   // when the last round was sent
	isEarned    bool    // the next round waits in full
	early, late float64 // calls in a round that has waited in full, on average

	shortUntil int64 // unless isEarned
	pause      time.Duration
}

// A wait is the time in which one round collects calls.
type wait struct {
	until       int64
	isFull      bool
	early, late int // calls that have joined
}

func newPacing() pacing { return pacing{sentAt: clock.Past, shortUntil: clock.Past} }

// begin returns the wait of a round whose first call comes now.
func (p *pacing) begin(now int64) wait {
	switch {
	case p.isEarned:
		return wait{until: max(clock.After(p.sentAt, roundInterval), now), isFull: true}
	case now < p.shortUntil:
		return wait{until: max(clock.After(p.sentAt, shortInterval), now)}
	default:
		return wait{until: clock.After(now, roundInterval), isFull: true}
	}
}

// join notes a call.
func (w *wait) join(now int64) {
	if clock.After(now, lateTime) >= w.until {
		w.late++
	} else {
		w.early++
	}
}

// end notes that a round is sent to a number of peers.
func (p *pacing) end(w wait, now int64, peers int) {
	p.sentAt = now
	if !w.isFull || now < w.until { // a round without room for further calls has not waited
		return
	}
	weight := 1.0
	if p.isEarned {
		weight /= averagedRounds
	}
	p.early += (float64(w.early) - p.early) * weight
	p.late += (float64(w.late) - p.late) * weight
	if p.isEarned = p.late*float64(peers) >= minLateSavings && p.early <= p.late*maxEarlyPerLate; p.isEarned {
		p.pause -= p.pause / averagedRounds
		return
	}
	p.pause = min(max(2*p.pause, firstShortPause), lastShortPause)
	p.shortUntil = clock.After(now, p.pause)
}
