package verify

import (
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// every is the VerifyEvery of these tests, and so the time of the first comparison.
const every = time.Second

// statsAfter lets time pass in a bubble, and returns the counts when the sampler rests.
func statsAfter(v *Verifier, d time.Duration) Stats {
	time.Sleep(d)
	synctest.Wait()
	return v.Stats()
}

func TestSamplerConfirmsOnlyAfterConfirmTimeAndOriginLag(t *testing.T) {
	for _, lag := range []time.Duration{0, 3 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			v := newFakeCache("k").newVerifier(t, Config{VerifyEvery: every, OriginLag: lag})
			if got := statsAfter(v, every+confirmTime+lag-1); got != (Stats{}) {
				t.Errorf("OriginLag %v: just before the second comparison, Stats = %+v, want zeros", lag, got)
			}
			if got, want := statsAfter(v, 1), (Stats{Verified: 1, Mismatches: 1}); got != want {
				t.Errorf("OriginLag %v: after the second comparison, Stats = %+v, want %+v", lag, got, want)
			}
			if got := v.Mismatched(); !slices.Equal(got, []string{"k"}) {
				t.Errorf("OriginLag %v: Mismatched = %q, want k", lag, got)
			}
		})
	}
}

// The sampler asks the members for their invalidations after each of the two comparisons.
func TestSamplerConfirmsOnlyAfterCatchUp(t *testing.T) {
	for name, catchUp := range map[string]func(c *fakeCache, call int32) bool{
		"the first fails":  func(_ *fakeCache, call int32) bool { return call != 1 },
		"the second fails": func(_ *fakeCache, call int32) bool { return call != 2 },
		"the second brings a Remove": func(c *fakeCache, call int32) bool {
			if call == 2 {
				c.store.RemoveLocally([]string{"k"})
			}
			return true
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var calls atomic.Int32
				c := newFakeCache("k")
				c.catchUp = func() bool { return catchUp(c, calls.Add(1)) }
				v := c.newVerifier(t, Config{VerifyEvery: every})
				if got := statsAfter(v, every+confirmTime); got != (Stats{}) || calls.Load() != 2 {
					t.Errorf("Stats = %+v after %d calls of CatchUp, want zeros after 2", got, calls.Load())
				}
			})
		})
	}
}

func TestSamplerForgivesEntryThatIsReplacedInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCache("k")
		v := c.newVerifier(t, Config{VerifyEvery: every})
		time.Sleep(every + confirmTime - 1)
		c.set("k", "new")
		if got, want := statsAfter(v, 1+every), (Stats{Verified: 1}); got != want {
			t.Errorf("Stats = %+v, want %+v", got, want)
		}
	})
}

func TestSamplerCountsUnstableValueApart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCache("k")
		c.origin = func(string) (string, error) { return strconv.Itoa(len(c.loadedKeys())), nil }
		v := c.newVerifier(t, Config{VerifyEvery: every})
		if got, want := statsAfter(v, every+confirmTime), (Stats{Unstable: 1}); got != want || v.Mismatched() != nil {
			t.Errorf("Stats = %+v with the mismatches %q, want %+v and none", got, v.Mismatched(), want)
		}
	})
}

func TestSamplerLoadsOnlyWithFreePermitAndUntilStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCache()
		c.set("k", "new")
		c.isBusy.Store(true)
		v := c.newVerifier(t, Config{VerifyEvery: every})
		wantLoads := func(when string, want int) {
			t.Helper()
			statsAfter(v, 3*every)
			if len(c.loadedKeys()) != want {
				t.Errorf("%s: %d loads so far, want %d", when, len(c.loadedKeys()), want)
			}
		}
		wantLoads("without a free permit", 0)
		c.isBusy.Store(false)
		wantLoads("with a free permit", 3)
		v.Stop()
		wantLoads("after Stop", 3)
	})
}
