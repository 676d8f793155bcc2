package store

import (
	"testing"
	"testing/synctest"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/peers"
)

// Until that sync, no peer may know of the process, so Removes pass it by. The request of a peer says what must have been applied.
func TestListedProcessServesOnlyPeersBeforeItsFirstSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := peers.New(peers.Process{URL: "self", Boot: 100})
		table.SetSource(peers.List)
		table.SetMembers([]peers.Process{{URL: "a", Named: peers.Active}})
		protocol := invalidation.New(idleNetwork{}, table)
		protocol.Start()
		defer protocol.Stop()
		s, _ := newMember(func(cfg *Config) { cfg.Log = protocol })
		loadOf(t, s, "k")
		_, _, found := s.Find("k")
		_, _, got := s.Get("k", clock.Now())
		if _, peeked := s.Peek("k"); found == Hit || got || peeked {
			t.Errorf("a caller gets the entry by Find: %t, Get: %t, Peek: %t; want by none", found == Hit, got, peeked)
		}
		if _, _, ok := s.Look("k", clock.Now()); !ok {
			t.Error("a peer does not get the entry")
		}
	})
}

// idleNetwork is the environment of a process whose syncs never begin.
type idleNetwork struct{ noNetwork }

func (idleNetwork) Go(func()) bool { return false }
