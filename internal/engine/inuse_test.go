package engine

import (
	"fmt"
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/ring"
	"github.com/peercache/peercache/internal/store"
)

// entryBytes is what an entry of these tests counts.
const entryBytes = int64(store.EntryOverhead + len("0000000") + len("value"))

// filledStore returns a store with room for so many entries, which has been offered a fifth more.
func filledStore(entries, replicas int, pool *store.Pool) *namedStore {
	rings := new(atomic.Pointer[ring.Ring])
	rings.Store(ring.Standalone())
	n := &namedStore{cfg: &Config{Replicas: replicas, Pool: pool}, store: store.New(store.Config{
		MaxBytes: int64(entries) * entryBytes, Replicas: replicas, Pool: pool, Rings: rings, Log: invalidation.NewStandalone(),
	})}
	n.keeper.named = n
	offerEntries(n, 0, entries+entries/5, "value")
	return n
}

// offerEntries sets the keys with the numbers from first up to end.
func offerEntries(n *namedStore, first, end int, value string) {
	for i := first; i < end; i++ {
		proof := store.SetProof(invalidation.ID{Boot: 1, Seq: uint64(i + 1)}, nil, 0)
		n.store.Accept(fmt.Sprintf("%07d", i), &store.Result{Entry: n.store.NewEntry(store.Value{Bytes: value}, math.MaxInt64/2)}, &proof)
	}
}

// useEntries requests a share of the entries of a filledStore repeatedly.
func useEntries(n *namedStore, percent int) {
	for i := range 2 * n.store.Len() {
		for uses := 0; uses < 3 && i%100 < percent; uses++ {
			n.store.Use(fmt.Sprintf("%07d", i), clock.Now())
		}
	}
}

func TestStoreIsWalkedOncePerRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := filledStore(1000, 1, nil)
		before := n.bytesInUse()
		useEntries(n, 100)
		time.Sleep(confirmationDelay - time.Nanosecond)
		if got := n.bytesInUse(); got != before {
			t.Errorf("%d bytes are in use within the round, want the %d of its walk", got, before)
		}
		time.Sleep(time.Nanosecond)
		if got := n.bytesInUse(); got <= before {
			t.Errorf("%d bytes are in use in the next round, want over %d", got, before)
		}
	})
}

func TestReplicasHaveRoomUnlessEntriesInUseFillTheMemory(t *testing.T) {
	for _, c := range []struct {
		name             string
		own, other       int   // entries; the node has room for 100
		ownUse, otherUse int64 // those in use
		otherReplicas    int
		want             bool
	}{
		{"little is in use", 50, 50, 30, 40, 0, true},
		{"the store is in use", 50, 50, 35, 0, 0, false},
		{"the node is in use", 50, 50, 30, 50, 0, false},
		{"small cache", 30, 70, 15, 70, 0, true},
		{"small cache beside other replicas", 30, 70, 15, 70, 1, false},
		{"the node is not full", 30, 30, 15, 70, 1, true},
	} {
		pool := store.NewPool(100 * entryBytes)
		own, other := filledStore(c.own, 1, pool), filledStore(c.other, c.otherReplicas, pool)
		own.usage = usage{bytes: c.ownUse * entryBytes, until: clock.Never}
		other.usage = usage{bytes: c.otherUse * entryBytes, until: clock.Never}
		own.keeper.pooled = func() []*namedStore { return []*namedStore{own, other} }
		if got := own.keeper.hasRoom(); got != c.want {
			t.Errorf("%s: hasRoom = %t, want %t", c.name, got, c.want)
		}
	}
}

// largestKeys returns so many keys of a filledStore, first those that were offered a larger value.
func largestKeys(n *namedStore, count int) []string {
	var large, small []string
	for key := range n.store.ToHandOff(func(int) bool { return true }, 0, false) {
		if e, _ := n.store.Peek(key); e.Bytes() == "value" {
			small = append(small, key)
		} else {
			large = append(large, key)
		}
	}
	return append(large, small...)[:count]
}

// roundsUntilDemandIsSmall requests keys in turn, a sixteenth of the store in each round. It returns 0 if 128 rounds are not enough.
func roundsUntilDemandIsSmall(n *namedStore, keys []string) int {
	perRound := n.store.Len() / 16
	for round := range 128 {
		requested := make(map[string]struct{})
		for i := range perRound {
			requested[keys[(round*perRound+i)%len(keys)]] = struct{}{}
		}
		if n.keeper.demand.staysSmall(n, requested) {
			return round + 1
		}
	}
	return 0
}

func TestDemandIsSmallOnlyIfKeysOfManyRoundsFit(t *testing.T) {
	const entries = demandSample // so that every second key is sampled
	for _, c := range []struct{ percent, replicas, want int }{{25, 1, 16 * demandSpan}, {25, 3, 0}, {45, 1, 0}} {
		n := filledStore(entries, c.replicas, nil)
		if got := roundsUntilDemandIsSmall(n, largestKeys(n, entries*c.percent/100)); got != c.want {
			t.Errorf("%d %% of the keys, %d replicas: %d rounds, want %d", c.percent, c.replicas, got, c.want)
		}
	}
}

func TestDemandOfFewLargeEntriesIsNotSmall(t *testing.T) {
	n := filledStore(1024, 1, nil)
	n.store.Resize(4 * 1024 * entryBytes)
	offerEntries(n, 2000, 2100, strings.Repeat("x", 20*int(entryBytes)))
	if got := roundsUntilDemandIsSmall(n, largestKeys(n, 100)); got != 0 {
		t.Errorf("two thirds of the bytes are a small demand after %d rounds", got)
	}
}

func TestEvictionsRestartObservationOfDemand(t *testing.T) {
	n := filledStore(1024, 1, nil)
	keys := largestKeys(n, 100)
	roundsUntilDemandIsSmall(n, keys)
	if got := roundsUntilDemandIsSmall(n, keys); got != 1 {
		t.Fatalf("without evictions: %d rounds, want 1", got)
	}
	offerEntries(n, 2000, 2500, "value")
	if got := roundsUntilDemandIsSmall(n, keys); got < 16*demandSpan {
		t.Errorf("after evictions: %d rounds, want a whole span", got)
	}
}

// A store of a million entries is walked once in confirmationDelay at most.
func BenchmarkBytesInUse(b *testing.B) {
	n := filledStore(1_000_000, 1, nil)
	for _, percent := range []int{0, 100} {
		useEntries(n, percent)
		b.Run(fmt.Sprintf("requested=%d%%", percent), func(b *testing.B) {
			var bytes int64
			for b.Loop() {
				bytes = n.store.BytesInUse()
			}
			b.ReportMetric(100*float64(bytes)/float64(n.store.Bytes()), "%-in-use")
		})
	}
}
