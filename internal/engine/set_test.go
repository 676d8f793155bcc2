package engine

import (
	"context"
	"errors"
	"maps"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/peers"
	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/testflag"
)

// The heat of an entry decides when it is evicted, and how early it is handed off. A Set changes only the value.
func TestSetAtOwnerKeepsHeatOfEntry(t *testing.T) {
	p := newLoneProcess(t, func(*Config) {})
	heat := func() int { return maps.Collect(p.cache.Store().ToHandOff(0))["k"] }
	plant(p.cache, "k", "old", time.Hour)
	cold := heat()
	for range 100 {
		p.cache.Store().Find("k")
	}
	hot := heat()
	if err := p.cache.Set(t.Context(), "k", store.Value{Bytes: "new"}, time.Minute); err != nil {
		t.Fatal(err)
	}
	if got := heat(); got != hot || hot <= cold {
		t.Errorf("the heat is %d after the Set, want %d as before, which is more than the %d of an unused entry", got, hot, cold)
	}
	if v, _ := p.cache.Peek("k"); v.Bytes != "new" {
		t.Errorf("Peek = %q, want the value of the Set, although the old entry would live longer", v.Bytes)
	}
}

// A read takes no lock, so it would notice if the Set dropped the old entry before it stored the new one.
func TestSetAtOwnerLeavesNoMomentWithoutEntry(t *testing.T) {
	testflag.Slow(t)
	p := newLoneProcess(t, func(*Config) {})
	plant(p.cache, "k", "old", time.Hour)
	var isOver atomic.Bool
	var reader sync.WaitGroup
	misses := 0
	reader.Go(func() {
		for !isOver.Load() {
			if _, ok := p.cache.Peek("k"); !ok {
				misses++
			}
		}
	})
	for i := range 20_000 {
		if err := p.cache.Set(t.Context(), "k", store.Value{Bytes: strconv.Itoa(i)}, 0); err != nil {
			t.Error(err)
			break
		}
	}
	isOver.Store(true)
	if reader.Wait(); misses > 0 {
		t.Errorf("Peek has found nothing %d times during the Sets, want never", misses)
	}
}

// The ring still has an owner that gossip has dropped. So the Set waits for that owner, although it has no recipients.
func TestAbandonedSetNamesLostPeers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newLoneProcess(t, func(*Config) {})
		p.table.SetMembers([]peers.Process{{URL: slotURL(1), Boot: 2, Named: peers.Active}, {URL: slotURL(2), Boot: 3, Named: peers.Active}})
		p.table.NoteContact()
		p.see(only(1))
		p.table.SetMembers(nil)
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		err := p.cache.Set(ctx, "k", store.Value{Bytes: "v"}, time.Minute)
		if partial, ok := errors.AsType[*invalidation.UnacknowledgedError](err); !ok || len(partial.Peers) != 2 || ctx.Err() == nil {
			t.Errorf("Set = %v, and its context has the error %v; want both peers named, at the deadline", err, ctx.Err())
		}
	})
}

func TestConcurrentSetsAtOwnerLeaveValue(t *testing.T) {
	p := newLoneProcess(t, func(*Config) {})
	for round := range testflag.FullOr(20_000, 1000) {
		var sets sync.WaitGroup
		for range 4 {
			sets.Go(func() { _ = p.cache.Set(t.Context(), "k", store.Value{Bytes: "v"}, 0) })
		}
		sets.Wait()
		if _, ok := p.cache.Peek("k"); !ok {
			t.Fatalf("round %d: the key has no value after four Sets", round)
		}
	}
}
