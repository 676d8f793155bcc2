package peercache

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/wire"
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
			opts := (&Options{StaleFor: time.Second}).withDefaults()
			s := newStore(0, opts, nil)
			f, started, err := s.join(fetchFlight, "k", 0, false, anyJoiner)
			if !started || err != nil {
				t.Fatalf("join = %t, %v, want a new flight", started, err)
			}
			pushed := item{bytes: "v", size: 1, expires: clock.After(clock.Now(), time.Hour)}
			if !s.receive("k", nil, pushed) {
				t.Fatal("receive = false, want the item kept")
			}
			if !s.end(f, fetched) {
				t.Fatal("end = false, want the flight ended")
			}
			it, stale, ok := s.look("k")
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
	s := newStore(0, (&Options{}).withDefaults(), nil)
	s.pruned = func(invalidation.VersionVector) {}
	s.invalidate("k", invalidation.VersionVector{{Boot: 1, Seq: 1}})
	f, _, err := s.join(fetchFlight, "k", 0, false, anyJoiner)
	if err != nil {
		t.Fatal(err)
	}
	s.pruneTombstones(clock.Never)
	if s.endPeeked(f, nil, outcome{}) {
		t.Error("a fetch that began after an invalidation accepts a value from before it")
	}
}

// A value whose version covers a Clear must not be older than the Clear. A peer would keep it for
// its full TTL, and a push would bring it back. So a caller that sees the ID of a Clear must find
// no older value in memory.
func TestSeenClearHidesOlderValues(t *testing.T) {
	s := newStore(0, (&Options{}).withDefaults(), nil)
	s.pruned = func(invalidation.VersionVector) {}
	for i := range 2000 { // a Clear takes some time to supersede these flights
		if _, started, err := s.join(loadFlight, fmt.Sprint("other-", i), 0, true, anyJoiner); !started || err != nil {
			t.Fatal(err)
		}
	}
	const key, rounds = "k", 300
	var cleared atomic.Uint64 // the Clear that the item has not seen yet
	var wg sync.WaitGroup
	wg.Go(func() {
		for n := uint64(1); n <= rounds; n++ {
			s.set(key, item{bytes: "v", size: 1, ring: uint32(n), expires: clock.Never}, clock.Now())
			for i := range 200 {
				_, _, _ = s.join(loadFlight, fmt.Sprint("other-", n, "-", i), 0, true, anyJoiner)
			}
			s.clear(invalidation.VersionVector{{Boot: 1, Seq: n}})
			cleared.Store(n)
		}
	})
	for cleared.Load() < rounds && !t.Failed() {
		version := s.version(key)
		it, _, ok := s.look(key)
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
	s := newStore(0, (&Options{}).withDefaults(), nil)
	s.set("k", item{bytes: "v", size: 1, expires: clock.After(clock.Now(), time.Hour)}, clock.Now())
	f, isNew, err := s.join(loadFlight, "k", 0, true, anyJoiner)
	if err != nil || isNew || !f.isDone() || f.outcome.item.bytes != "v" {
		t.Errorf("join = %+v, %t, %v, want a flight that has ended with the item", f, isNew, err)
	}
}

func TestSetWithoutNodeAllocatesNothing(t *testing.T) {
	c := New("c", func(context.Context, string) (string, time.Duration, error) { return "", 0, nil }, nil)
	defer c.Close()
	if n := testing.AllocsPerRun(1000, func() { _ = c.Set(t.Context(), "k", "v", 0) }); n != 0 {
		t.Errorf("a Set allocates %v times, want 0", n)
	}
}

// A flight around a function that returns at once, compared with x/sync/singleflight. Do runs the
// function on the caller's goroutine, so that no caller can leave. DoChan uses another goroutine, as
// loads do. A flight needs none: the goroutine that has the outcome ends it.
//
//	go test -run '^$' -bench FlightAlone -count 7 .
func BenchmarkFlightAlone(b *testing.B) {
	b.Run("flight", func(b *testing.B) { benchmarkFlight(b, (*store).end) })
	b.Run("flight with a goroutine", func(b *testing.B) {
		benchmarkFlight(b, func(s *store, f *flight, out outcome) bool {
			go s.end(f, out)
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

func benchmarkFlight(b *testing.B, run func(*store, *flight, outcome) bool) {
	s := newStore(0, Options{}, nil)
	ctx := b.Context()
	b.ReportAllocs()
	for b.Loop() {
		f, started, err := s.join(loadFlight, "key", 0, true, anyJoiner)
		if err != nil || !started {
			b.Fatal("the flight was not new")
		}
		run(s, f, outcome{item: item{noStore: true}})
		if !f.wait(ctx) {
			b.Fatal(ctx.Err())
		}
	}
}

// A whole load in a cache without a node: flight, admission, context, loader.
func BenchmarkLoad(b *testing.B) {
	c := New("c", func(context.Context, string) (string, time.Duration, error) { return "v", -1, nil }, nil)
	ctx := b.Context()
	b.ReportAllocs()
	for b.Loop() {
		if _, err := c.Get(ctx, "key"); err != nil {
			b.Fatal(err)
		}
	}
}

// A ring is built with Node.building held, for milliseconds. Calls that read the ring do not
// wait for it.
func TestReadingRingDoesNotWaitForNewRing(t *testing.T) {
	n, err := NewNode("http://127.0.0.1:8080", nil)
	if err != nil {
		t.Fatal(err)
	}
	c := New("c", func(context.Context, string) (string, time.Duration, error) { return "v", time.Hour, nil }, &Options{Node: n})
	n.building.Lock()
	defer n.building.Unlock()
	got := make(chan error, 1)
	go func() {
		_, err := c.Get(t.Context(), "k")
		n.Peers()
		n.Stats()
		got <- err
	}()
	select {
	case err := <-got:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(10 * time.Second):
		t.Error("Get waits for the ring to be built")
	}
}

// badItem returns an item as it comes from a peer whose codec differs: no int can be decoded.
func badItem() item {
	return item{bytes: "{", size: 1, decoded: new(decoded), expires: clock.After(clock.Now(), time.Hour)}
}

// newTypedCache returns a cache of numbers on a node without peers, and a counter of its loads.
func newTypedCache(t *testing.T) (*Cache[int], *atomic.Int32) {
	n, err := NewNode("http://127.0.0.1:1", nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = n.Leave(t.Context()) })
	loads := new(atomic.Int32)
	return New("c", func(context.Context, string) (int, time.Duration, error) {
		return int(loads.Add(1)), time.Hour, nil
	}, &Options{Node: n}), loads
}

// Of many callers that get the same undecodable value, the last to notice must not drop the value
// that the first has loaded, or each would load again.
func TestUndecodableValueDropsNoNewerOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, loads := newTypedCache(t)
		late := badItem()
		c.store.set("k", late, clock.Now())
		if v, err := c.Get(t.Context(), "k"); err != nil || v != 1 {
			t.Fatalf("Get = %d, %v, want 1 from the loader", v, err)
		}
		if _, err := c.unpack("k", late); err == nil {
			t.Fatal("unpack of a value that cannot be decoded: no error")
		}
		if v, err := c.Get(t.Context(), "k"); err != nil || v != 1 || loads.Load() != 1 {
			t.Errorf("Get = %d, %v after %d loads, want 1 after 1", v, err, loads.Load())
		}
	})
}

// The load that replaces an undecodable value may join one that is still asking previous owners, and
// so end with a value of the same kind.
func TestUndecodableValueFromJoinedLoadIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := newTypedCache(t)
		for key, get := range map[string]func(key string) (int, error){
			"Get": func(key string) (int, error) { return c.Get(t.Context(), key) },
			"GetMany": func(key string) (int, error) {
				vs, err := c.GetMany(t.Context(), []string{key})
				return vs[key], err
			},
		} {
			f, _, err := c.store.join(loadFlight, key, 1, true, anyJoiner)
			if err != nil {
				t.Fatal(err)
			}
			c.store.keepLocked(key, badItem(), clock.Now())
			go func() {
				synctest.Wait() // until the caller has joined
				c.store.end(f, outcome{item: badItem()})
			}()
			if v, err := get(key); err != nil || v == 0 {
				t.Errorf("%s = %d, %v, want a value from the loader", key, v, err)
			}
		}
	})
}

func TestLeftNodeKeepsReloadedValueLikeACopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := newTypedCache(t)
		if err := c.engine.opts.Node.Leave(t.Context()); err != nil {
			t.Fatal(err)
		}
		c.store.set("k", badItem(), clock.Now())
		if v, err := c.Get(t.Context(), "k"); err != nil || v != 1 {
			t.Fatalf("Get = %d, %v, want 1 from the loader", v, err)
		}
		time.Sleep(defaultCopyTTL)
		if v, ok := c.Peek("k"); ok {
			t.Errorf("Peek after CopyTTL = %d, want nothing", v)
		}
	})
}

// A tombstone is pruned between two looks of the receiver: at the horizon, and at the tombstone.
func TestPushDuringPruneBringsNothingBack(t *testing.T) {
	n, err := NewNode("http://127.0.0.1:8001", nil)
	if err != nil {
		t.Fatal(err)
	}
	n.invalidations.BootstrapAlone()
	c := New("c", func(context.Context, string) (string, time.Duration, error) { return "", 0, nil }, &Options{Node: n})
	for seq := uint64(1); seq <= 1000 && !t.Failed(); seq++ {
		push := &wire.Push{Applied: invalidation.VersionVector{{Boot: 7, Seq: seq - 1}}.ToWire()}
		for i := range 50 {
			push.Entries = append(push.Entries, &wire.Entry{Key: fmt.Append(nil, seq, "-", i), TtlMs: 60_000})
		}
		removed := string(push.GetEntries()[49].GetKey())
		n.invalidations.Apply(invalidation.NewInvalidation(invalidation.ID{Boot: 7, Seq: seq}, "c", []string{removed}))
		var pruned sync.WaitGroup
		pruned.Go(func() { c.store.pruneTombstones(clock.Never) })
		c.engine.serveEntries(&wire.Request{Op: &wire.Request_Push{Push: push}}, nil, "")
		pruned.Wait()
		if _, held := c.Peek(removed); held {
			t.Errorf("after %d rounds, a push has brought a removed entry back", seq)
		}
	}
}
