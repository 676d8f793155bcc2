package handoff

import (
	"slices"
	"testing"
	"time"

	"github.com/peercache/peercache/internal/lifecycle"
	"github.com/peercache/peercache/internal/ring"
)

func (c *fakeCache) storeCopies(keys []string) []string { return c.storeAs(item{state: isCopy}, keys) }

func TestCopiesOfDeadOwnerGoToNextOwners(t *testing.T) {
	for name, before := range map[string]func(*process){
		"still in the ring":       func(*process) {},
		"just dropped":            func(p *process) { p.setRing("ac"); elapse(rescueWindow - time.Millisecond) },
		"first peer gets no sync": func(p *process) { p.setMembers("bcd"); p.setContact("", "bc") },
		"first peers are unhealthy": func(p *process) {
			p.setMembers("bcde")
			p.setContact("cd", "bcd")
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, "abc", func(_ *testing.T, p *process) {
				c := p.newCache(0)
				toSelf, toC := c.storeCopies(keysOwnedBy("ba", "abc", 5)), c.storeCopies(keysOwnedBy("bc", "abc", 5))
				ofLiving := c.storeCopies(keysOwnedBy("c", "abc", 5))
				before(p)
				p.Rescue("b")
				elapse(time.Minute)
				p.wantReceived("b")
				p.wantReceived("c", toC)
				c.wantState(isEntry, toSelf)
				c.wantState(isCopy, toC, ofLiving)
			})
		})
	}
}

func TestRescuedCopyKeepsItsPlaceAmongEntriesOfItsCache(t *testing.T) {
	inBubble(t, "ab", func(t *testing.T, p *process) {
		p.setPeers("b", after(time.Millisecond, accepts))
		c, keys := p.newCache(1), keysOwnedBy("a", "ab", 4)
		c.load(keys[:1])
		elapse(0) // the other keys wait for this request
		c.load(keys[1:2])
		c.storeCopies(keys[2:3])
		p.Send("b", c, keys[2], Rescued)
		c.load(keys[3:])
		elapse(time.Minute)
		if got := p.received("b"); !slices.Equal(got, keys) {
			t.Errorf("the peer has received %q, want %q", got, keys)
		}
	})
}

func TestNothingIsRescuedIfCopiesMayBeOutdated(t *testing.T) {
	for name, before := range map[string]func(*process){
		"dropped long ago":       func(p *process) { p.setRing("ac"); elapse(rescueWindow) },
		"in neither ring":        func(p *process) { p.setRing("ac"); p.setRing("acd") },
		"non-member":             func(p *process) { p.editRing(func(r *ring.Ring) { r.Stage = lifecycle.Draining }) },
		"left":                   func(p *process) { p.editRing(func(r *ring.Ring) { r.Stage = lifecycle.LeftLast }) },
		"other peer has no sync": func(p *process) { p.setContact("", "c") },
		"other peer unhealthy":   func(p *process) { p.setContact("c", "") },
		"last peer has no sync":  func(p *process) { p.setRing("ac"); p.setMembers("c"); p.setContact("", "c") },
		"paused":                 func(p *process) { p.setMembers("b"); p.raiseFence() },
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, "abc", func(_ *testing.T, p *process) {
				c := p.newCache(0)
				toSelf, toC := c.storeCopies(keysOwnedBy("ba", "abc", 5)), c.storeCopies(keysOwnedBy("bc", "abc", 5))
				before(p)
				p.Rescue("b")
				elapse(time.Second)
				p.wantReceived("c")
				c.wantState(isCopy, toSelf, toC)
			})
		})
	}
}

func TestLastProcessRescuesCopiesWithoutSync(t *testing.T) {
	inBubble(t, "ab", func(_ *testing.T, p *process) {
		p.setContact("b", "b")
		c := p.newCache(0)
		keys := c.storeCopies(keysOwnedBy("b", "ab", 5))
		p.Rescue("b")
		c.wantState(isEntry, keys)
	})
}

func TestCacheWithReplicasNeedsNoRescue(t *testing.T) {
	inBubble(t, "abc", func(_ *testing.T, p *process) {
		p.newCache(1).storeCopies(keysOwnedBy("bc", "abc", 5))
		p.Rescue("b")
		elapse(time.Minute)
		p.wantReceived("c")
	})
}

// No sweep would find the keys: sweeps skip copies.
func TestRescuedCopiesWaitForOwnerThatIsDown(t *testing.T) {
	inBubble(t, "abc", func(_ *testing.T, p *process) {
		p.setPeers("c", fails(errBroken))
		keys := p.newCache(0).storeCopies(keysOwnedBy("bc", "abc", 5))
		p.Rescue("b")
		elapse(time.Second)
		p.setPeers("c", accepts)
		elapse(time.Minute)
		p.wantReceived("c", keys)
	})
}

func TestRescueNeedsNoReceiptSoonAfterRingChange(t *testing.T) {
	inBubble(t, "abc", func(_ *testing.T, p *process) {
		p.setPeers("c", givesNoReceipt)
		keys := p.newCache(0).storeCopies(keysOwnedBy("bc", "abc", 5))
		p.setRing("ac")
		p.Rescue("b")
		elapse(time.Minute)
		p.wantReceived("c", keys)
	})
}

func TestRescueWaitsForSlowPeer(t *testing.T) {
	inBubble(t, "abc", func(t *testing.T, p *process) {
		p.setPeers("c", after(100*time.Millisecond, accepts))
		c := p.newCache(0)
		keys := c.storeCopies(keysOwnedBy("bc", "abc", backlogLimit+10))
		p.Go(func() { p.Rescue("b") })
		elapse(0)
		if walked, _ := c.counters(); walked != backlogLimit {
			t.Errorf("Rescue has queued %d copies before the first answer, want %d", walked, backlogLimit)
		}
		elapse(time.Minute)
		p.wantReceived("c", keys)
	})
}

func TestRescuersSyncWithDifferentPeers(t *testing.T) {
	all := []string{"a", "b", "c", "d"}
	for i, want := range [][]string{{"b", "c"}, {"c", "d"}, {"d", "a"}, {"a", "b"}} {
		if got := peersAfter(all[i], slices.Concat(all[:i], all[i+1:])); !slices.Equal(got, want) {
			t.Errorf("%s syncs with %q, want %q", all[i], got, want)
		}
	}
	if got := peersAfter("a", nil); len(got) != 0 {
		t.Errorf("the last survivor syncs with %q, want none", got)
	}
}
