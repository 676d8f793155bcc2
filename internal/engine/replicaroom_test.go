package engine

import (
	"fmt"
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/ring"
	"github.com/peercache/peercache/internal/store"
)

// roomEntries is how many entries fit into the store of these tests. It is about three times sampleSize, so that a sample is taken.
const roomEntries = 6100

// A roomTrial has a full store, and makes rounds of requests for its keys.
type roomTrial struct {
	room  replicaRoom
	store *store.Store
	value string
}

func newRoomTrial() *roomTrial {
	rings := new(atomic.Pointer[ring.Ring])
	rings.Store(ring.Standalone())
	r := &roomTrial{value: strings.Repeat("x", 1000-store.EntryOverhead-len("000000"))}
	r.store = store.New(store.Config{MaxBytes: roomEntries * 1000, Replicas: 1, Rings: rings, Log: invalidation.NewStandalone()})
	for i := range roomEntries {
		proof := store.SetProof(invalidation.ID{Boot: 1, Seq: uint64(i + 1)}, nil, 0)
		r.store.Accept(fmt.Sprintf("%06d", i), &store.Result{Entry: r.store.NewEntry(store.Value{Bytes: r.value}, math.MaxInt64/2)}, &proof)
	}
	return r
}

func (r *roomTrial) keys(first, n int) (requested []replicaEntry) {
	for i := range n {
		key := fmt.Sprintf("%06d", first+i)
		requested = append(requested, replicaEntry{key: key, bytes: r.value, isFirst: true, hash: r.store.Hash(key)})
	}
	return requested
}

func TestReplicasFitUnlessRepeatedRequestsFillTheMemory(t *testing.T) {
	for _, c := range []struct {
		popular, once, replicas int // the keys of each round, in percent of the memory
		want                    bool
	}{{35, 0, 1, true}, {50, 0, 1, false}, {23, 0, 2, true}, {35, 0, 2, false}, {2, 20, 1, true}} {
		r, popular, once := newRoomTrial(), roomEntries*c.popular/100, roomEntries*c.once/100
		for round := range 20 {
			got := r.room.noteRound(append(r.keys(0, popular), r.keys(popular+round*once, once)...), r.store, c.replicas)
			if round > 0 && got != c.want {
				t.Errorf("%+v: in round %d, the replicas fit: %t", c, round, got)
				break
			}
		}
	}
}

func TestLostReplicasPauseConfirmationsForLimitedTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRoomTrial()
		keys := r.keys(0, 200)
		round := func(areThere bool) (fits bool) {
			fits = r.room.noteRound(keys, r.store, 1)
			for i := range keys {
				r.room.noteAnswer(&keys[i], areThere)
			}
			return fits
		}
		for i, areThere := range []bool{false, true, false, true, true, true, true, false} {
			if !round(areThere) {
				t.Fatalf("in round %d, the loss of new replicas counts as a lack of room", i)
			}
		}
		if round(true) {
			t.Error("the replicas fit, although all settled ones were lost")
		}
		time.Sleep(lossPause)
		if !round(true) {
			t.Errorf("the replicas do not fit after %v", lossPause)
		}
	})
}
