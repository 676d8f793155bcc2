package engine

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/testflag"
)

func setBytes(s *store, key, value string) {
	s.set(key, &item{bytes: value, size: uint32(len(value)), expires: in(time.Hour)}, clock.Now())
}

func TestManyRemovedPrefixesShareOneSweep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore(testConfig(), nil)
		const n = maxPrefixes + 10
		for i := range n {
			setBytes(s, fmt.Sprint(i, "/k"), "v")
		}
		for i := range n {
			s.removePrefix(fmt.Sprint(i, "/"), invalidation.ID{})
			if got, want := s.entries.lru.Len(), n-1-i/maxPrefixes*maxPrefixes; got != want {
				t.Fatalf("%d records after %d calls, want %d: the first call sweeps, and then one in maxPrefixes", got, i+1, want)
			}
		}
		time.Sleep(2 * sweepPause)
		if m := &s.entries.lru; m.Len() > 0 || m.pending.Load() != nil {
			t.Errorf("%d records and the prefixes %v are left", m.Len(), m.pending.Load())
		}
	})
}

func TestManyRenewedKeysStartSweep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore(testConfig(), nil)
		s.removePrefix("k", invalidation.ID{})
		s.removePrefix("k", invalidation.ID{})
		const n = maxRenewed * shardCount
		for i := range n {
			setBytes(s, fmt.Sprint("k", i), "v")
		}
		synctest.Wait()
		if m := &s.entries.lru; m.Len() != n || m.pending.Load() != nil || m.renewed[0].after != nil {
			t.Errorf("%d records, the prefixes %v and %d renewed keys, want %d and none", m.Len(), m.pending.Load(), len(m.renewed[0].after), n)
		}
	})
}

// Keys and prefixes of two letters begin with each other in all ways.
func TestMemoryMatchesMap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, model := newStore(testConfig(), nil), make(map[string]string)
		random := rand.New(rand.NewPCG(1, 2))
		for step := range 20_000 {
			key := fmt.Sprintf("%06b", random.IntN(64))[:1+random.IntN(6)]
			switch n := random.IntN(100); {
			case n < 45:
				model[key] = fmt.Sprint(step)
				setBytes(s, key, model[key])
			case n < 55:
				s.removePrefix(key, invalidation.ID{})
				for other := range model {
					if strings.HasPrefix(other, key) {
						delete(model, other)
					}
				}
			case n < 56:
				time.Sleep(time.Duration(random.Int64N(int64(2 * sweepPause))))
			case n < 80:
				if got, _, _ := s.entries.Find(key); got != model[key] {
					t.Fatalf("step %d: Find(%s) = %q, want %q", step, key, got, model[key])
				}
			default:
				if it, _, _ := s.entries.look(key); it.bytes != model[key] {
					t.Fatalf("step %d: look(%s) = %q, want %q", step, key, it.bytes, model[key])
				}
			}
		}
	})
}

// Readers and sweeps run beside a writer, which stores the number of its round.
func TestRemovedPrefixIsNeverRead(t *testing.T) {
	testflag.Slow(t)
	s := newStore(testConfig(), nil)
	var removed atomic.Int64 // the last round whose value is removed
	var done atomic.Bool
	var wg sync.WaitGroup
	wg.Go(func() {
		for !done.Load() {
			s.entries.lru.sweep()
		}
	})
	wg.Go(func() {
		for !done.Load() {
			least := fmt.Sprintf("%09d", removed.Load()+1)
			if got, _, seen := s.entries.Find("key"); seen == Hit && got < least {
				t.Errorf("Find = %s, want %s or later", got, least)
				return
			}
		}
	})
	for round := int64(1); round <= 10_000 && !t.Failed(); round++ {
		value := fmt.Sprintf("%09d", round)
		setBytes(s, "key", value)
		if got, _, _ := s.entries.Find("key"); got != value {
			t.Errorf("Find = %q after a Set of %s", got, value)
		}
		s.removePrefix("k", invalidation.ID{})
		removed.Store(round)
	}
	done.Store(true)
	wg.Wait()
}

func TestHitUnderPendingPrefixAllocatesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStore(testConfig(), nil)
		s.removePrefix("k", invalidation.ID{})
		s.removePrefix("k", invalidation.ID{})
		setBytes(s, "key", "v")
		key := []byte("key")
		if n := testing.AllocsPerRun(100, func() { s.entries.Find(string(key)) }); n > 0 {
			t.Errorf("a hit allocates %v times", n)
		}
	})
}

func TestPrefixRemovedDuringSweepStaysPending(t *testing.T) {
	var none *prefixes
	left := none.with("swept", 1).with("later", 2).after(1)
	if swept, later := left.latest("swept/k"), left.latest("later/k"); swept != 0 || later != 2 || left.after(2).latest("later/k") != 0 {
		t.Errorf("after the first sweep, the prefixes have the numbers %d and %d, want 0 and 2, and none after the second", swept, later)
	}
}
