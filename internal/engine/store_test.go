package engine

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
)

// A node that should hold a replica asks the owner for the key:
//
//  1. the fetch begins here, and the owner loads;
//  2. the owner's replica arrives;
//  3. the answer to the fetch arrives, which would be stored as a copy.
//
// A copy lives for seconds and is not handed off, so that it must not replace the replica.
func TestCopyDoesNotReplacePushedEntry(t *testing.T) {
	for name, fetched := range map[string]outcome{
		"a copy is kept":     {item: item{bytes: "v", size: 1, copied: true, expires: clock.After(clock.Now(), time.Second)}},
		"no copies are kept": {item: item{bytes: "v", size: 1, copied: true, noStore: true}},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := testConfig()
			cfg.StaleFor = time.Second
			s := newStore(cfg, nil)
			f, started, err := s.flights.join(fetchFlight, "k", 0, false, anyJoiner)
			if !started || err != nil {
				t.Fatalf("join = %t, %v, want a new flight", started, err)
			}
			pushed := item{bytes: "v", size: 1, expires: clock.After(clock.Now(), time.Hour)}
			if !s.receive("k", nil, &pushed) {
				t.Fatal("receive = false, want the item kept")
			}
			if !s.flights.end(f, fetched) {
				t.Fatal("end = false, want the flight ended")
			}
			it, stale, ok := s.entries.look("k")
			if !ok || stale || it.copied || it.expires != pushed.expires {
				t.Errorf("held: %+v, %t, %t, want what was pushed", it, stale, ok)
			}
			if f.outcome.item.bytes != "v" {
				t.Errorf("the waiting caller got %q, want %q", f.outcome.item.bytes, "v")
			}
		})
	}
}

// A hedged request began while the key had a tombstone. The peer that answers has not applied the
// invalidation: the horizon, which now covers it, was sent before.
func TestPrunedTombstoneStillRejectsOldValue(t *testing.T) {
	s := newStore(testConfig(), nil)
	s.tombstones.pruned = func(invalidation.VersionVector) {}
	s.tombstones.evicted = s.tombstones.pruned
	s.invalidate("k", invalidation.VersionVector{{Boot: 1, Seq: 1}})
	f, _, err := s.flights.join(fetchFlight, "k", 0, false, anyJoiner)
	if err != nil {
		t.Fatal(err)
	}
	s.tombstones.prune(clock.Never)
	if s.flights.endPeeked(f, nil, outcome{}) {
		t.Error("a fetch that began after an invalidation accepts a value from before it")
	}
}

// The peer has applied an invalidation that this process has not. Its value is newer than that, so the flight is too.
func TestFlightThatEndsWithNewerValueIsNotSuperseded(t *testing.T) {
	s := newStore(testConfig(), nil)
	s.tombstones.pruned = func(invalidation.VersionVector) {}
	s.tombstones.evicted = s.tombstones.pruned
	f, _, err := s.flights.join(fetchFlight, "k", 0, false, anyJoiner)
	if err != nil {
		t.Fatal(err)
	}
	if !s.flights.endPeeked(f, invalidation.VersionVector{{Boot: 1, Seq: 1}}, outcome{item: item{bytes: "v", size: 1, expires: clock.Never}}) {
		t.Fatal("the flight does not accept the value")
	}
	if _, _, stored := s.entries.look("k"); !stored || f.shard.superseded.Load() != 0 {
		t.Errorf("the value is stored: %t, and %d flights count as superseded, want it stored and none", stored, f.shard.superseded.Load())
	}
}

// A value whose version covers a Clear must not be older than the Clear. A peer would keep it for
// its full TTL, and a push would bring it back. So a caller that sees the ID of a Clear must find
// no older value in memory.
func TestSeenClearHidesOlderValues(t *testing.T) {
	s := newStore(testConfig(), nil)
	s.tombstones.pruned = func(invalidation.VersionVector) {}
	s.tombstones.evicted = s.tombstones.pruned
	for i := range 2000 { // a Clear takes some time to supersede these flights
		if _, started, err := s.flights.join(loadFlight, fmt.Sprint("other-", i), 0, true, anyJoiner); !started || err != nil {
			t.Fatal(err)
		}
	}
	const key, rounds = "k", 300
	var cleared atomic.Uint64 // the Clear that the item has not seen yet
	var wg sync.WaitGroup
	wg.Go(func() {
		for n := uint64(1); n <= rounds; n++ {
			s.set(key, &item{bytes: "v", size: 1, ring: uint32(n), expires: clock.Never}, clock.Now())
			for i := range 200 {
				_, _, _ = s.flights.join(loadFlight, fmt.Sprint("other-", n, "-", i), 0, true, anyJoiner)
			}
			s.removePrefix("", invalidation.ID{Boot: 1, Seq: n})
			cleared.Store(n)
		}
	})
	for cleared.Load() < rounds && !t.Failed() {
		version := s.tombstones.version(key)
		it, _, ok := s.entries.look(key)
		if seen := version.Of(1); ok && uint64(it.ring) <= seen {
			t.Errorf("after Clear %[2]d, an item from before Clear %[1]d is there", it.ring, seen)
		}
	}
	wg.Wait()
}

func TestFlightTableMatchesMap(t *testing.T) {
	var table flightTable
	model := make(map[string]*flight)
	random := rand.New(rand.NewPCG(1, 2))
	for step := range 10_000 {
		n := random.Uint64N(200)
		key, hash := fmt.Sprint(n), n/4*shardCount // four keys have the same hash
		f := table.find(hash, key)
		if f != model[key] || table.len != len(model) {
			t.Fatalf("step %d: key %s has flight %p of %d, want %p of %d", step, key, f, table.len, model[key], len(model))
		}
		switch {
		case step%1000 == 999:
			for f := range table.all {
				table.remove(f)
			}
			clear(model)
		case f == nil:
			model[key] = &flight{key: key, hash: hash}
			table.add(model[key])
		case step%2 == 0:
			table.remove(&flight{key: key, hash: hash}) // an earlier one of the key, which is gone
		default:
			table.remove(f)
			delete(model, key)
		}
	}
}

// The item has arrived between a caller's miss and its join.
func TestJoinOfFreshItemStartsNothing(t *testing.T) {
	s := newStore(testConfig(), nil)
	s.set("k", &item{bytes: "v", size: 1, expires: clock.After(clock.Now(), time.Hour)}, clock.Now())
	f, isNew, err := s.flights.join(loadFlight, "k", 0, true, anyJoiner)
	if err != nil || isNew || !f.isDone() || f.outcome.item.bytes != "v" {
		t.Errorf("join = %+v, %t, %v, want a flight that has ended with the item", f, isNew, err)
	}
}

// A flight around a function that returns at once, compared with x/sync/singleflight. Do runs the
// function on the caller's goroutine, so that no caller can leave. DoChan uses another goroutine, as
// loads do. A flight needs none: the goroutine that has the outcome ends it.
//
//	go test -run '^$' -bench FlightAlone -count 7 .
func BenchmarkFlightAlone(b *testing.B) {
	b.Run("flight", func(b *testing.B) { benchmarkFlight(b, (*flights).end) })
	b.Run("flight with a goroutine", func(b *testing.B) {
		benchmarkFlight(b, func(fs *flights, f *flight, out outcome) bool {
			go fs.end(f, out)
			return true
		})
	})
	b.Run("singleflight.DoChan", func(b *testing.B) {
		var g singleflight.Group
		b.ReportAllocs()
		for b.Loop() {
			r := <-g.DoChan("key", func() (any, error) { return nil, nil })
			if r.Err != nil {
				b.Fatal(r.Err)
			}
		}
	})
	b.Run("singleflight.Do", func(b *testing.B) {
		var g singleflight.Group
		b.ReportAllocs()
		for b.Loop() {
			if _, err, _ := g.Do("key", func() (any, error) { return nil, nil }); err != nil {
				b.Fatal(err)
			}
		}
	})
}

func benchmarkFlight(b *testing.B, run func(*flights, *flight, outcome) bool) {
	s := newStore(testConfig(), nil)
	ctx := b.Context()
	b.ReportAllocs()
	for b.Loop() {
		f, started, err := s.flights.join(loadFlight, "key", 0, true, anyJoiner)
		if err != nil || !started {
			b.Fatal("the flight was not new")
		}
		run(&s.flights, f, outcome{item: item{noStore: true}})
		if !f.wait(ctx) {
			b.Fatal(ctx.Err())
		}
	}
}
