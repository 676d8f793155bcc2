package admission

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// A testLoad is a key. It is nested if it begins with "nested".
type testLoad string

func (l testLoad) Key() string    { return string(l) }
func (l testLoad) IsNested() bool { return strings.HasPrefix(string(l), "nested") }

// A rig is a Controller whose batches run until the test ends them.
type rig struct {
	*Controller
	t *testing.T

	mu      sync.Mutex // guards the fields below
	events  []string   // since the last call of expect
	batches map[string][]*Batch
}

// withRig runs a test in a bubble. The loader is a batch loader if maxBatch is above 1.
func withRig(t *testing.T, maxLoads, maxBatch int, test func(r *rig)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		r := &rig{t: t, batches: make(map[string][]*Batch)}
		r.Controller = New(Config{
			MaxLoads: maxLoads, IsBatch: maxBatch > 1, MaxBatch: maxBatch, LoadTimeout: time.Minute,
			Run: func(b *Batch) { r.note("run", b.Loads(), b) },
			Refuse: func(loads []Load, why Reason) {
				r.note(map[Reason]string{Overloaded: "overloaded", KeyHangs: "hangs"}[why], loads, nil)
			},
			Merge:    func(_, later Load) { r.note("merge", []Load{later}, nil) },
			StandsIn: func() bool { return false },
		})
		test(r)
	})
}

func (r *rig) note(event string, loads []Load, running *Batch) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, l := range loads {
		event += " " + l.Key()
	}
	r.events = append(r.events, event)
	if running != nil {
		r.batches[loads[0].Key()] = append(r.batches[loads[0].Key()], running)
	}
}

// submit submits a batch for each argument, whose keys are separated by spaces.
func (r *rig) submit(batches ...string) {
	for _, keys := range batches {
		b := NewBatch(r.t.Context(), len(strings.Fields(keys)), false)
		for key := range strings.FieldsSeq(keys) {
			b.Add(testLoad(key))
		}
		r.Submit(b)
	}
}

// batch returns the batch with a first key that was run as the nth, from 0.
func (r *rig) batch(key string, nth int) *Batch {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.batches[key][nth]
}

// expect checks what has happened since its last call, in any order.
func (r *rig) expect(want ...string) {
	r.t.Helper()
	synctest.Wait()
	r.mu.Lock()
	defer r.mu.Unlock()
	if got := slices.Sorted(slices.Values(r.events)); !slices.Equal(got, slices.Sorted(slices.Values(want))) {
		r.t.Fatalf("got %q, want %q", got, want)
	}
	r.events = nil
}

func TestPermitsBoundRunningBatches(t *testing.T) {
	withRig(t, 2, 1, func(r *rig) {
		r.submit("a b c", "d")
		r.expect("run a", "run b")
		if running, queued := r.Busy(); running != 2 || queued != 2 {
			r.t.Errorf("Busy = %d, %d, want 2, 2", running, queued)
		}
		r.Done(r.batch("a", 0))
		r.expect("run c")
	})
}

func TestFullOrSlowQueueRefusesLoads(t *testing.T) {
	withRig(t, 1, 1, func(r *rig) {
		r.submit("a", "b", "c", "d", "e", "f")
		r.expect("run a", "overloaded f")
		time.Sleep(QueueTimeout - 1)
		r.expect()
		time.Sleep(time.Nanosecond)
		r.expect("overloaded b", "overloaded c", "overloaded d", "overloaded e")
	})
}

func TestLentPermitGoesToNestedLoadAndBack(t *testing.T) {
	withRig(t, 1, 1, func(r *rig) {
		r.submit("outer", "other", "nested")
		r.expect("run outer")
		outer := r.batch("outer", 0)
		r.Lend(outer)
		r.expect("run nested")

		ctx, cancel := context.WithCancel(r.t.Context())
		cancel()
		if err := r.Reclaim(ctx, outer); !errors.Is(err, context.Canceled) {
			r.t.Errorf("Reclaim without a free permit = %v, want the error of its context", err)
		}
		go func() {
			if r.Reclaim(r.t.Context(), outer) == nil {
				r.note("reclaimed", nil, nil)
			}
		}()
		r.expect()
		r.Done(r.batch("nested", 0))
		r.expect("reclaimed")
		r.Done(outer)
		r.expect("run other")
	})
}

func TestThirdLoadOfKeyWaitsAndLaterOnesShareIt(t *testing.T) {
	withRig(t, 8, 1, func(r *rig) {
		r.submit("k", "k", "k", "k")
		r.expect("run k", "run k", "merge k")
		r.Done(r.batch("k", 0))
		r.expect("run k")
	})
}

func TestKeyWithTwoOverdueLoadsIsRefused(t *testing.T) {
	withRig(t, 8, 1, func(r *rig) {
		r.submit("k", "k", "k")
		r.expect("run k", "run k")
		r.Overdue(r.batch("k", 0))
		r.expect()
		r.Overdue(r.batch("k", 1))
		r.submit("k")
		r.expect("hangs k", "hangs k")
		r.Done(r.batch("k", 0))
		r.submit("k")
		r.expect("run k")
	})
}

func TestQueuedBatchesAreMergedUpToMaxBatch(t *testing.T) {
	withRig(t, 1, 3, func(r *rig) {
		r.submit("a", "b c", "d", "e")
		r.expect("run a")
		r.Done(r.batch("a", 0))
		r.expect("run b c d")
		if _, mixesCallers := r.batch("b", 0).Context(); !mixesCallers {
			r.t.Error("a merged batch has the context of one caller")
		}
		r.Done(r.batch("b", 0))
		r.expect("run e")
	})
}
