package promises_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/internal/testtier"
)

// In some trials with StaleFor, the origin is down again and again. Processes then keep copies of stale values, while rows change and
// members come and go.

func TestPromisesHoldInOutages(t *testing.T) {
	testtier.Slow(t)
	for _, s := range []scenario{
		{name: "deploys", events: []string{"add", "add", "leave"}, length: 10 * time.Second},
		{name: "faults", events: []string{"blip", "delay", "stall", "kill"}, length: 10 * time.Second},
	} {
		t.Run(s.name, func(t *testing.T) {
			t.Parallel()
			seed := testtier.Seed()
			synctest.Test(t, func(t *testing.T) {
				newTrial(t, seed, plan{
					scenario: s, discovery: discoveryOf(seed), hasOutages: true, batch: seed%2 == 0, nodes: 4, users: 6,
					pace: s.length / 64, work: 20 * time.Millisecond, jitter: time.Millisecond, ttls: []time.Duration{300 * time.Millisecond},
					options: peercache.Options{
						MaxTTL: time.Hour, StaleFor: 3500 * time.Millisecond, MaxLoads: 256, LoadTimeout: 400 * time.Millisecond,
					},
				}).run()
			})
		})
	}
}

// isOriginDown reports whether loads fail at a time, unless the mood is calm: for four seconds out of five.
func (s *trial) isOriginDown(at time.Duration) bool {
	return s.hasOutages && at%(5*time.Second) >= time.Second
}
