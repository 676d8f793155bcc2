package store

import (
	"maps"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/base/clock"
)

func everySlot(int) bool { return true }

func TestWalksOfHandoffCopyOnlyKeysOfTheirSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys = 2000
		s, _ := newMember()
		s.Resize(1 << 24)
		inSlot := func(slot int) bool { return slot%100 == 0 }
		var wantHeld, wantCopies []string
		for i := range keys {
			key, at := "key "+strconv.Itoa(i), clock.Now()
			e := s.NewEntry(Value{Bytes: "v"}, clock.After(at, time.Hour))
			want := &wantHeld
			if i%2 == 0 {
				e.makeCopy(clock.After(at, time.Hour))
				want = &wantCopies
			}
			s.setLocked(key, &e, at) // no other goroutine uses the store
			if inSlot(consistenthash.Slot(s.Hash(key))) {
				*want = append(*want, key)
			}
		}
		var held, copies []string
		allocations := testing.AllocsPerRun(1, func() {
			held = slices.Sorted(maps.Keys(maps.Collect(s.ToHandOff(inSlot, 0, false))))
			copies = slices.Sorted(s.Copies(inSlot))
		})
		slices.Sort(wantHeld)
		slices.Sort(wantCopies)
		if !slices.Equal(held, wantHeld) || len(held) == 0 {
			t.Errorf("the entries to hand off are %q, want %q", held, wantHeld)
		}
		if !slices.Equal(copies, wantCopies) || len(copies) == 0 {
			t.Errorf("the copies are %q, want %q", copies, wantCopies)
		}
		if allocations > keys/4 {
			t.Errorf("the walks make %v allocations for a hundredth of %d keys, want %d at most", allocations, keys, keys/4)
		}
	})
}
