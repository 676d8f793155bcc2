package failing_test

import (
	"fmt"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/testtier"
)

// This file has caches in which a process owns fewer than five keys, and has never loaded any.

// fewKeysOf makes a service ask for only n of its keys, of which at least one belongs to an owner.
func (s *service) fewKeysOf(owner, n int) {
	first, _ := strconv.Atoi(s.keysOf(owner)[0])
	s.chooseKey = func() int { return (first + s.random.IntN(n)) % s.keys }
}

func TestProcessThatIsBrokenFromItsStartFailsFewGetsOfSmallCache(t *testing.T) {
	testtier.Slow(t)
	const errorTTL = 2 * time.Second
	for name, c := range map[string]struct {
		fault  fault
		change func(*design)
		each   time.Duration // the time that one failure takes, beside the wait for the next call
	}{
		"plain":    {fault: wrongPassword, change: func(*design) {}},
		"ErrorTTL": {fault: wrongPassword, change: func(d *design) { d.options.ErrorTTL = errorTTL }, each: errorTTL},
		"batches":  {fault: wrongPassword, change: func(d *design) { d.batch = 3 }},
		"hangs":    {fault: hang, change: func(d *design) { d.options.LoadTimeout = time.Second }, each: time.Second},
	} {
		for _, processes := range []int{4, 12} {
			for _, keys := range []int{1, 10, 30, 100} {
				t.Run(fmt.Sprintf("%s, %d processes, %d keys", name, processes, keys), func(t *testing.T) {
					if processes == 12 && (name != "plain" || keys != 30) {
						testtier.Full(t)
					}
					synctest.Test(t, func(t *testing.T) {
						d := design{processes: processes - 1, keys: 1000, ttl: 3 * time.Second, perSecond: max(2*keys, 10)}
						c.change(&d)
						s := d.start(t)
						broken, healthy := s.add(c.fault), s.processes[:processes-1]
						s.fewKeysOf(processes-1, keys)
						first := s.run(5*(c.each+time.Second), healthy)
						later := s.run(12*time.Second, healthy)
						t.Logf("%d calls fail, the last after %v", first.failed, first.lastFailure)
						if first.failed == 0 || later.failed > 0 {
							t.Errorf("%d calls fail at first and %d later, want some and none", first.failed, later.failed)
						}
						if c.each == 0 && first.failed > mostFailures {
							t.Errorf("%d calls fail, want at most %d", first.failed, mostFailures)
						}
						if broken.cache.Stats().LoadsFailingFor == 0 {
							t.Error("the broken process does not report that its loads fail")
						}

						breakLoaders(s.processes, nil)
						s.run(12*time.Second, healthy)
						if got := broken.cache.Stats().LoadsFailingFor; got != 0 || broken.loads.Load() == 0 {
							t.Errorf("after the repair: LoadsFailingFor = %v after %d loads, want 0 after some", got, broken.loads.Load())
						}
					})
				})
			}
		}
	}
}

// A bad release has reached all processes but one, so the stand-ins of the key are broken too.
func TestManyProcessesThatAreBrokenFromTheirStartFailFewGetsOfOneKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := design{processes: 4, keys: 100, ttl: time.Second, perSecond: 10}.start(t)
		breakLoaders(s.processes[1:], wrongPassword)
		s.fewKeysOf(1, 1)
		if got := s.run(10*time.Second, s.processes[:1]); got.failed > 3*5 {
			t.Errorf("%d of %d Gets fail, want at most five for each broken process", got.failed, got.calls)
		}
	})
}

func TestRepeatedFailuresOfOneKeyDoNotCountAfterFirstSuccess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := design{processes: 2, keys: 100, ttl: time.Second, perSecond: 10}.start(t)
		s.fewKeysOf(0, 1)
		s.run(time.Second, s.processes[1:])
		time.Sleep(time.Second)
		breakLoaders(s.processes[:1], wrongPassword)
		if got := s.run(3*time.Second, s.processes[1:]); got.failed != got.calls || got.loads > 0 {
			t.Errorf("%d of %d Gets fail, and the peer loads %d keys, want all and none", got.failed, got.calls, got.loads)
		}
	})
}

// The owner and then each stand-in count as failing here, one after the other. The verdict of the status page and the alert name
// only a process that has a LoadsFailingFor.
func TestOneHotBadKeyInNewProcessesRaisesNothingAndAtMostDoublesItsLoads(t *testing.T) {
	testtier.Slow(t)
	for name, c := range map[string]struct {
		takes, errorTTL time.Duration
		hasGoodKeys     bool // which only the last process has loaded, so that it stays the stand-in
	}{
		"quick errors":             {},
		"slow errors":              {takes: time.Second},
		"short ErrorTTL":           {errorTTL: time.Second},
		"long ErrorTTL":            {errorTTL: 10 * time.Second},
		"one has loaded, slow":     {takes: time.Second, hasGoodKeys: true},
		"one has loaded, ErrorTTL": {errorTTL: 10 * time.Second, hasGoodKeys: true},
	} {
		for _, processes := range []int{4, 12} {
			t.Run(fmt.Sprintf("%s, %d processes", name, processes), func(t *testing.T) {
				if processes == 12 && name != "long ErrorTTL" {
					testtier.Full(t)
				}
				synctest.Test(t, func(t *testing.T) {
					d := design{keys: 1000, ttl: time.Hour, perSecond: 10}
					d.options.ErrorTTL = c.errorTTL
					failedLoads := func(processes int) (sums []int64) {
						d.processes = processes
						s := d.start(t)
						if c.hasGoodKeys && processes > 1 {
							s.fewKeysOf(processes-1, 1)
							s.run(time.Second, s.processes)
						}
						s.fewKeysOf(0, 1)
						breakLoaders(s.processes, failAfter(c.takes))
						for range processes + 1 {
							s.run(5*max(c.takes, c.errorTTL, time.Second/5), s.processes)
							_, failed := s.loads()
							sums = append(sums, failed)
							wantNothingRaised(t, s)
						}
						return sums
					}
					alone := failedLoads(1)[0]
					sums := failedLoads(processes)
					t.Logf("%v failed loads so far in each period, and %d in each for one process", sums, alone)
					for i, got := range sums {
						if want := 2 * alone * int64(i+1); got > want {
							t.Errorf("%d failed loads in %d periods, want at most %d", got, i+1, want)
						}
					}
				})
			})
		}
	}
}

func wantNothingRaised(t *testing.T, s *service) {
	t.Helper()
	for i, p := range s.processes {
		if got := p.cache.Stats().LoadsFailingFor; got != 0 || len(p.warnings.Lines()) > 0 {
			t.Errorf("process %d has LoadsFailingFor %v and the warnings %q", i, got, p.warnings.Lines())
		}
	}
}
