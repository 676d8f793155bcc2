package lru_test

import (
	"fmt"
	"maps"
	"math"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/peercache/peercache/lru"
)

// evenTerms are those of an entry of 100 bytes with a key of evenKey.
var evenTerms = lru.Terms{Size: 100 - lru.Overhead - 6, Expires: math.MaxInt64}

func evenKey(prefix string, i int) string { return fmt.Sprintf("%s%05d", prefix, i) }

// fullOf returns a cache that is full of n entries. The first hot of them were used three times.
func fullOf(n, hot int) *lru.Cache[int] {
	c := lru.New(lru.Options[int]{MaxBytes: int64(100 * n), Shards: 4})
	for i := range n {
		c.Set(evenKey("a", i), 0, i, evenTerms)
	}
	for i := range 3 * hot {
		c.Get(evenKey("a", i%hot), 0)
	}
	return c
}

func heats(c *lru.Cache[int], minHeat int) map[string]int {
	all := make(map[string]int)
	for e, heat := range c.Hot(minHeat, 1) {
		all[e.Key] = heat
	}
	return all
}

func TestHotSelectsMajorEntriesByHeat(t *testing.T) {
	c := lru.New(lru.Options[int]{MaxBytes: 1 << 20})
	for key, terms := range map[string]lru.Terms{"cold": evenTerms, "warm": evenTerms, "moved": evenTerms, "expired": {Expires: 1}, "minor": {Expires: 9, Minor: true}} {
		c.Set(key, 0, 0, terms)
	}
	c.Get("warm", 0)
	c.Get("minor", 0)
	c.Warm("moved", 2)
	c.Warm("absent", 2)
	want := map[string]int{"cold": 0, "warm": 1, "moved": 2}
	for minHeat := range 4 {
		maps.DeleteFunc(want, func(_ string, heat int) bool { return heat < minHeat })
		if diff := cmp.Diff(want, heats(c, minHeat)); diff != "" {
			t.Errorf("Hot(%d) (-want +got):\n%s", minHeat, diff)
		}
	}
	if got := c.MajorLen(); got != 4 {
		t.Errorf("MajorLen = %d, want 4", got)
	}
}

func TestMakeRoomEvictsOnlyColderEntries(t *testing.T) {
	c := fullOf(2000, 500)
	for heat, want := range []int{0, 500, 500} {
		admitted := 0
		for i := range 500 {
			if key := evenKey(fmt.Sprint(heat), i); c.MakeRoom(key, evenTerms.Size, heat, 0) {
				admitted++
				c.Set(key, 0, 0, evenTerms)
				c.Warm(key, heat)
			}
		}
		if admitted < want*9/10 || admitted > want {
			t.Errorf("%d entries of heat %d were admitted, want about %d", admitted, heat, want)
		}
	}
	if got := len(heats(c, 3)); got != 500 {
		t.Errorf("%d of 500 hot entries are left", got)
	}
}

func TestMakeRoomTakesUnusedSpaceFirst(t *testing.T) {
	for name, change := range map[string]func(c *lru.Cache[int]){
		"replaced": func(c *lru.Cache[int]) { c.Set(evenKey("b", 0), 0, 0, evenTerms) },
		"minor":    func(c *lru.Cache[int]) { c.Set("m", 0, 0, lru.Terms{Size: 27, Expires: 9, Minor: true}) },
		"expired": func(c *lru.Cache[int]) {
			for i := range 10 {
				c.Set(evenKey("a", i), 0, 0, lru.Terms{Size: evenTerms.Size, Expires: 1})
			}
		},
	} {
		c := fullOf(10, 0)
		change(c)
		if !c.MakeRoom(evenKey("b", 0), evenTerms.Size, 0, 1) {
			t.Errorf("a cold entry gets no room in place of a %s one", name)
		}
	}
	if c := fullOf(10, 0); c.MakeRoom("large", 1000, 18, 0) || c.Len() != 10 {
		t.Errorf("an entry that is larger than the cache gets room, or evicts others: %d of 10 are left", c.Len())
	}
}

func TestMakeRoomThatFailsEvictsNothing(t *testing.T) {
	const entries, hot, minor = 1000, 700, 50
	for _, inPool := range []bool{false, true} {
		opts := lru.Options[int]{MaxBytes: 100 * entries, MinorFillsRoom: true}
		if inPool {
			opts.Pool = lru.NewPool(opts.MaxBytes)
		}
		full := lru.New(opts)
		c := full
		if inPool {
			c = lru.New(opts)
		}
		for i := range entries {
			holder, terms := full, evenTerms
			if i%2 == 0 {
				holder = c
			}
			terms.Minor = i >= entries-minor
			holder.Set(evenKey("a", i), 0, i, terms)
			if i < hot {
				holder.Warm(evenKey("a", i), 3)
			}
		}
		evictions := func() int64 { return full.Stats().Evictions + c.Stats().Evictions }
		if c.MakeRoom("large", 100*(entries-hot), 2, 0) || evictions() > 0 {
			t.Errorf("in a pool %t: an entry that needs the space of hotter ones gets room, or has evicted %d", inPool, evictions())
		}
		if !c.MakeRoom("large", 100*(entries-hot-10), 2, 0) || len(heats(full, 3))+len(heats(c, 3)) < hot {
			t.Errorf("in a pool %t: an entry that fits in place of colder ones gets no room, or has evicted hotter ones", inPool)
		}
	}
}

// A leaving process sends its hottest entries first, so they are the oldest entries of the process that replaces it. They must
// outlast the colder ones, also if they get no request before the cache is full.
func TestWarmedEntriesOutliveColderOnesThatCameLater(t *testing.T) {
	const entries, hot = 2000, 500
	for _, coldHeat := range []int{0, 1} { // a full cache reports 1 for a key that was requested once
		c := lru.New(lru.Options[int]{MaxBytes: 100 * entries, Shards: 1})
		for i := range entries {
			key, heat := evenKey("c", i), coldHeat
			if i < hot {
				key, heat = evenKey("h", i), 8
			}
			c.Set(key, 0, i, evenTerms)
			c.Warm(key, heat)
		}
		for i := range entries / 4 {
			c.Set(evenKey("n", i), 0, i, evenTerms)
		}
		lost := 0
		for i := range hot {
			if _, ok := c.Peek(evenKey("h", i), 0); !ok {
				lost++
			}
		}
		if lost > 0 {
			t.Errorf("beside entries of heat %d, %d of %d hot entries were evicted, want none", coldHeat, lost, hot)
		}
	}
}
