package invalidation

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/wire"
)

// A store asks Doubts only if Passes and HasDoubts say that there may be any.
func TestMemoryIsStillCheckedForDoubtsOfEarlierCutOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, p, _, _ := cutOffProcess(t)
		newcomers := p.meetNewcomers(2)
		p.cutOffFrom(newcomers...)
		newcomers[0].silent.Store(false)
		if err := p.CatchUp(newcomers[0].url); err != nil {
			t.Fatal(err)
		}
		if has, passes := p.fence.HasDoubts(), p.fence.Passes(clock.Now()); !has || passes {
			t.Errorf("HasDoubts = %t, Passes = %t after the second cut-off, want true and false", has, passes)
		}
	})
}

// The invalidations that the peer cannot send yet may be just those that the process has missed.
func TestIncompleteSyncWithLostPeerEndsNoDoubt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, p, lost, before := cutOffProcess(t)
		setIncomplete := func(incomplete bool) {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.edit = func(_, _ string, m *wire.Response) {
				if s := m.GetSync(); s != nil {
					s.Incomplete = incomplete
				}
			}
		}
		setIncomplete(true)
		lost.silent.Store(false)
		if err := p.CatchUp(lost.url); !errors.Is(err, errIncomplete) || !p.fence.HasDoubts() || !p.fence.Doubts(before) {
			t.Errorf("CatchUp = %v, and a value from before is in doubt: %t; want %v and true", err, p.fence.Doubts(before), errIncomplete)
		}
		setIncomplete(false)
		if err := p.CatchUp(lost.url); err != nil || p.fence.HasDoubts() {
			t.Errorf("CatchUp = %v, HasDoubts = %t after a complete sync, want nil and false", err, p.fence.HasDoubts())
		}
	})
}
