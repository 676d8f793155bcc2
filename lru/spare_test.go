package lru_test

import (
	"math"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"

	"github.com/peercache/peercache/lru"
)

// Each entry of these tests is charged unit bytes.
const unit = 1000

type filling struct {
	*lru.Cache[int]
	t *testing.T
}

func newFilling(t *testing.T, entries int64, pool *lru.Pool) filling {
	return filling{lru.New(lru.Options[int]{MaxBytes: entries * unit, MinorFillsRoom: true, Shards: 4, Pool: pool}), t}
}

// store stores the keys from prefix+"0" on, n in all.
func (c filling) store(prefix string, n int, minor bool) {
	c.t.Helper()
	for i := range n {
		key := prefix + strconv.Itoa(i)
		if !c.Set(key, 0, i, lru.Terms{Size: unit - lru.Overhead - int64(len(key)), Expires: math.MaxInt64, Minor: minor}) {
			c.t.Fatalf("%s was not stored", key)
		}
	}
}

func (c filling) want(majors, minors int) {
	c.t.Helper()
	if gotMajors, gotMinors := c.MajorLen(), c.Len()-c.MajorLen(); gotMajors != majors || gotMinors != minors {
		c.t.Errorf("%d major and %d minor entries, want %d and %d", gotMajors, gotMinors, majors, minors)
	}
	if got, want := c.MinorBytes(), int64(c.Len()-c.MajorLen())*unit; got != want {
		c.t.Errorf("MinorBytes = %d, want %d", got, want)
	}
}

func TestMinorEntriesFillFreeRoomAndGiveItBack(t *testing.T) {
	c := newFilling(t, 800, nil)
	c.store("major", 300, false)
	c.store("minor", 2000, true)
	c.want(300, 500)
	c.store("more", 400, false)
	c.want(700, 100)
}

func TestMinorEntriesDisplaceOnlyTheirShare(t *testing.T) {
	c := newFilling(t, 800, nil)
	c.store("major", 800, false)
	c.store("minor", 2000, true)
	c.want(700, 100)
}

func TestUnusedMinorEntriesMakeRoomForMajorOnes(t *testing.T) {
	c := newFilling(t, 6400, nil)
	c.store("minor", 800, true)
	c.store("major", 20_000, false)
	c.want(6400, 0)
}

func TestMinorEntriesInUseOutlastMajorOnesThatNobodyReads(t *testing.T) {
	for name, hot := range map[string]int{"one": 1, "many": 60} {
		for _, isPooled := range []bool{false, true} {
			var pool *lru.Pool
			if isPooled {
				pool = lru.NewPool(3200 * unit)
			}
			c := newFilling(t, 3200, pool)
			scanned := c
			if isPooled {
				scanned = newFilling(t, 3200, pool)
			}
			c.store("major", 3200, false)
			misses := 0
			for round := range 300 {
				for i := range hot {
					if _, ok := c.Get("hot"+strconv.Itoa(i)+"/0", 0); !ok {
						misses++
						c.store("hot"+strconv.Itoa(i)+"/", 1, true)
					}
					scanned.store("scan"+strconv.Itoa(round*hot+i)+"/", 1, false)
				}
			}
			if misses > 300*hot/20 {
				t.Errorf("%s, pooled = %t: %d of %d Gets missed, want a twentieth at most", name, isPooled, misses, 300*hot)
			}
		}
	}
}

func TestMinorEntriesThatAreNoLongerUsedGo(t *testing.T) {
	c := newFilling(t, 6400, nil)
	c.store("minor", 800, true)
	for i := range 3 * 800 {
		c.Get("minor"+strconv.Itoa(i%800), 0)
	}
	c.store("major", 20*6400, false)
	c.want(6400, 0)
}

func TestSurplusOfMinorEntriesDisplacesNothingInPool(t *testing.T) {
	for name, ownLimit := range map[string]int64{"share of the pool": 800, "share of the cache": 80} {
		t.Run(name, func(t *testing.T) {
			pool := lru.NewPool(800 * unit)
			copies, other := newFilling(t, ownLimit, pool), newFilling(t, 800, pool)
			other.store("major", 300, false)
			copies.store("minor", 2000, true)
			other.want(300, 0)
			copies.want(0, int(min(ownLimit, 500)))

			share := int(ownLimit / 8)
			other.store("more", 500-share, false)
			copies.store("again", 2000, true)
			other.want(800-share, 0)
			copies.want(0, share)
		})
	}
}

func TestMakeRoomTakesRoomOfMinorEntriesInUse(t *testing.T) {
	c := newFilling(t, 800, nil)
	c.store("major", 700, false)
	c.store("minor", 100, true)
	for i := range 100 {
		c.Get("minor"+strconv.Itoa(i), 0)
	}
	for i := range 100 {
		key := "moved" + strconv.Itoa(i) + "/"
		if !c.MakeRoom(key+"0", unit-lru.Overhead-int64(len(key))-1, 0, 0) {
			t.Fatalf("no room for entry %d", i)
		}
		c.store(key, 1, false)
	}
	c.want(800, 0)
	if evicted := c.Stats().Evictions; evicted != 100 {
		t.Errorf("%d evictions, want only those of the 100 minor entries", evicted)
	}
}

func TestResizeKeepsSurplusThatFits(t *testing.T) {
	c := newFilling(t, 800, nil)
	c.store("major", 100, false)
	c.store("minor", 700, true)
	c.Resize(400*unit, 0)
	c.want(100, 300)
}

func TestCachesWhoseMinorEntriesFillRoomKeepTheirBounds(t *testing.T) {
	const poolBytes = 200 * unit
	pool := lru.NewPool(poolBytes)
	limits := []int64{50, 200, 200}
	var caches []filling
	for _, limit := range limits {
		caches = append(caches, newFilling(t, limit, pool))
	}
	var wg sync.WaitGroup
	for seed := range uint64(4) {
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(seed, 0))
			for range 20_000 {
				i, key := rng.IntN(len(caches)), strconv.Itoa(rng.IntN(500))
				c, terms := caches[i], lru.Terms{Size: rng.Int64N(5 * unit), Expires: math.MaxInt64, Minor: rng.IntN(3) > 0}
				switch rng.IntN(5) {
				case 0:
					c.Update(key, 0, func(v int, _ lru.Terms) (int, lru.Terms) { return v, terms })
				case 1:
					c.Get(key, 0)
				case 2:
					c.MakeRoom(key, terms.Size, rng.IntN(3), 0)
				default:
					c.Set(key, 0, 0, terms)
				}
				if c.Bytes() > limits[i]*unit || pool.Bytes() > poolBytes {
					t.Errorf("%d bytes in a cache of %d, and %d in a pool of %d", c.Bytes(), limits[i]*unit, pool.Bytes(), poolBytes)
					return
				}
			}
		})
	}
	wg.Wait()
	for _, c := range caches {
		c.Clear()
		if c.Bytes() != 0 || c.MinorBytes() != 0 {
			t.Errorf("an empty cache has %d bytes, and %d in minor entries", c.Bytes(), c.MinorBytes())
		}
	}
	if pool.Bytes() != 0 {
		t.Errorf("the pool has %d bytes without entries", pool.Bytes())
	}
}
