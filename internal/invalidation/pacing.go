package invalidation

import (
	"math"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
)

// This file decides how long the relay's rounds wait for further calls. The rule is frozen: see CONTRIBUTING.md.
//
// Independent callers come at the same rate whatever the wait, so the wait only saves requests. A closed loop, such as a script
// behind a load balancer, makes no call while it waits. So rounds wait unless that lowers the rate of calls. The relay finds that
// out by a CUSUM test, and then by experiment. It is in one of two phases, and judges each cycle when that has ended:
//
//	phase      a cycle is                          the phase ends when
//	watching   one round that waits                the cycles' shortfalls add up to more than the threshold
//	sprinting  a sprint of rounds without a wait,  the next sprint would be shorter than minSprint
//	           and then one round that waits
//
// While it is watching, the relay tests whether calls are rarer at the end of a wait than at its beginning. That costs nothing, but
// proves nothing: a request that makes two Removes in a row looks the same, and the wait only delays the second.
//
// While it is sprinting, the relay tests whether calls come more often in the sprint than in the wait. If they do, the next sprint
// is longer, and otherwise shorter. A call that finds the relay idle is sent at once, and halves the sprint.
//
// Both phases compare parts of one cycle, so traffic that rises or falls slowly does not mislead them. A wait in proportion to the
// last round's savings would not do: a pool of 32 scripts fills each round, and so do other writes beside a single script.

const (
	// roundInterval is the time between two rounds that wait. So a member gets 40 requests a second whatever the rate of
	// writes, and a call waits 13 ms on average.
	roundInterval = 25 * time.Millisecond

	// shortInterval is the least time between the rounds of a sprint. It grows so that about sprintRounds are under way at most,
	// which slows the sprint of a relay that is short of CPU time.
	shortInterval = time.Millisecond
	sprintRounds  = 4

	// lateTime is the end of a wait, in which a call counts as late: not at all at first, and fully at last. So a closed loop shows
	// if it comes back in the first half of the wait. A slower one keeps half of its rate anyway.
	lateTime = roundInterval * 4 / 5

	// catchUpTime comes before a sprint. Its rounds do not wait, but it counts as a part of the wait, because it has the calls that
	// the wait has only delayed.
	catchUpTime = roundInterval / 3

	// The lengths of a sprint. With the longest, waits take 4 % of a closed loop's time.
	minSprint   = roundInterval / 2
	firstSprint = roundInterval
	maxSprint   = 24 * roundInterval
)

// These numbers are in standard deviations of a cycle's shortfall. They come from simulations, as a balance: independent callers
// should spend under 2 % of the time in sprints, and a script beside 500 other writes a second should show within two seconds.
// pacing_model_test.go measures both.
const (
	watchTolerance = 0.2 // the shortfall that a cycle may have while the relay is watching
	minThreshold   = 10  // sprints begin when the shortfalls beyond watchTolerance add up to this
	maxThreshold   = 640 // each sprinting phase that ends doubles the threshold, up to this

	sprintTolerance = 1.0 / 3 // the shortfall at which a sprint keeps its length
	doubling        = 2       // a shortfall that exceeds sprintTolerance by this doubles the sprint

	averagedCycles = 32 // over how many cycles the variance is averaged
)

// A pacing decides when the rounds of a relay are sent.
type pacing struct {
	cycle  cycle         // the present cycle, which also has the phase
	sendAt int64         // when the round of the last call is due
	lag    time.Duration // how long the members took to acknowledge the last round

	evidence  float64 // the sum of the CUSUM test, while the relay is watching
	threshold float64 // the evidence beyond which it begins to sprint

	previous float64 // the shortfall of the last cycle
	variance float64 // the variance of the shortfalls, which is 1 unless calls come in bursts or at even gaps
}

// A cycle is a round that waits, and the sprint before it, if there is one.
type cycle struct {
	start  int64
	lag    time.Duration // pacing.lag at the start
	sprint time.Duration // the length of the sprint: 0 while the relay is watching, and at least minSprint while it is sprinting
	calls  float64       // counts the calls in the cycle
	late   float64       // counts the calls that came late in the wait: see count
}

// isWatching reports whether the cycle is in the phase watching. Otherwise it is in the phase sprinting.
func (c *cycle) isWatching() bool { return c.sprint == 0 }

func newPacing() pacing {
	return pacing{threshold: minThreshold, variance: 1}
}

// join returns when the round of a call is due. seen is the number of calls in the cluster since the previous call at the
// relay. It includes the calls that went directly: callers do that more often just after a round, which would hide a closed loop.
func (p *pacing) join(now, seen int64) int64 {
	if now > clock.After(p.sendAt, roundInterval) {
		// The relay was idle, so no closed loop needs a sprint. The cycle is not judged: a burst that has ended in it lacks late
		// calls too (TestBurstsShareRounds).
		p.cycle = cycle{start: now, lag: p.lag, sprint: p.scaleSprint(0.5)}
		p.sendAt = now
		return now
	}
	if end := p.cycle.end(); now >= end {
		p.cycle = cycle{start: end, lag: p.lag, sprint: p.nextSprint()}
	}
	p.cycle.count(now, float64(seen))
	switch end := p.cycle.end(); {
	case now < p.sendAt: // that round still collects
	case clock.After(now, roundInterval) < end:
		p.sendAt = max(now, clock.After(p.sendAt, max(shortInterval, p.lag/sprintRounds)))
	default:
		p.sendAt = end
	}
	return p.sendAt
}

// noteRound notes how long after it was due a round has ended.
func (p *pacing) noteRound(took time.Duration) { p.lag = min(max(took, 0), roundInterval) }

// nextSprint judges the cycle that has ended, and returns the sprint of the next.
func (p *pacing) nextSprint() time.Duration {
	if p.cycle.calls == 0 {
		return p.cycle.sprint
	}
	shortfall := p.standardize(p.cycle.shortfall())
	if p.cycle.isWatching() {
		return p.watch(shortfall)
	}
	return p.scaleSprint(math.Exp2((shortfall - sprintTolerance) / doubling))
}

// scaleSprint returns a multiple of the last sprint, within its bounds. If that ends the sprinting, the relay needs more
// evidence before it sprints again.
func (p *pacing) scaleSprint(factor float64) time.Duration {
	switch sprint := float64(p.cycle.sprint) * factor; {
	case p.cycle.isWatching():
		return 0
	case sprint < float64(minSprint):
		p.threshold = min(2*p.threshold, maxThreshold)
		return 0
	case sprint > float64(maxSprint):
		p.threshold = minThreshold
		return maxSprint
	default:
		return time.Duration(sprint)
	}
}

// standardize divides a shortfall by the standard deviation of the last ones. That is estimated from their differences, so a
// lasting shortfall does not add to it. The bounds keep a single cycle, or calls at even gaps, from deciding everything.
func (p *pacing) standardize(shortfall float64) float64 {
	step := shortfall - p.previous
	p.variance += (min(step*step/2, 10*p.variance) - p.variance) / averagedCycles
	p.previous, p.variance = shortfall, max(p.variance, 0.5)
	return shortfall / math.Sqrt(p.variance)
}

// watch adds the shortfall of a cycle to the CUSUM test. It returns the length of the first sprint, or 0 to go on watching.
func (p *pacing) watch(shortfall float64) time.Duration {
	p.evidence += shortfall - watchTolerance
	switch {
	case p.evidence < 0: // whatever has caused sprints in vain seems to be over
		p.evidence, p.threshold = 0, max(p.threshold*7/8, minThreshold)
	case p.evidence > p.threshold:
		p.evidence = 0
		return firstSprint
	}
	return 0
}

func (c *cycle) end() int64 { return clock.After(c.start, c.length()) }

func (c *cycle) length() time.Duration {
	if c.isWatching() {
		return roundInterval
	}
	return c.lag + catchUpTime + c.sprint + roundInterval
}

// count notes calls. For callers, the previous wait ends only when its round is answered, so a call before that is late.
func (c *cycle) count(now int64, calls float64) {
	sinceAnswer := (time.Duration(now-c.start) - c.lag + c.length()) % c.length()
	c.calls += calls
	switch {
	case c.isWatching():
		c.late += calls * max(0, 1-float64(roundInterval-sinceAnswer)/float64(lateTime))
	case sinceAnswer < catchUpTime || sinceAnswer >= catchUpTime+c.sprint:
		c.late += calls
	}
}

// shortfall returns by how many standard deviations the cycle has fewer late calls than if its calls had come at random times.
func (c *cycle) shortfall() float64 {
	// The mean of what count adds for a call, and of its square.
	const ramp = float64(lateTime) / float64(roundInterval)
	mean, meanSquare := ramp/2, ramp/3
	if !c.isWatching() {
		mean = 1 - float64(c.sprint)/float64(c.length())
		meanSquare = mean
	}
	return (c.calls*mean - c.late) / math.Sqrt(c.calls*(meanSquare-mean*mean))
}
