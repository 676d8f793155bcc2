package lru_test

import (
	"math"
	"math/rand/v2"
	"strconv"
	"testing"

	"github.com/peercache/peercache/lru"
)

// A writtenCache has room for writtenRoom entries, whose keys are numbers.
type writtenCache struct{ *lru.Cache[int] }

const writtenRoom = 2000

func newWrittenCache() writtenCache {
	return writtenCache{lru.New(lru.Options[int]{MaxBytes: writtenRoom * (lru.Overhead + 8), Shards: 2})}
}

func writtenKey(i int) string { return strconv.Itoa(10_000_000 + i) }

func (c writtenCache) set(i int, protected bool) {
	c.Set(writtenKey(i), 0, i, lru.Terms{Expires: math.MaxInt64, Protected: protected})
}

func (c writtenCache) get(i int) bool {
	_, ok := c.Get(writtenKey(i), 0)
	return ok
}

// wantKept fails the test unless so many percent of the keys from first up to end have entries.
func (c writtenCache) wantKept(t *testing.T, first, end, percent int) {
	t.Helper()
	kept := 0
	for i := first; i < end; i++ {
		if _, ok := c.Peek(writtenKey(i), 0); ok {
			kept++
		}
	}
	if kept*100 < percent*(end-first) {
		t.Errorf("%d of the %d keys from %d on are kept, want %d %%", kept, end-first, first, percent)
	}
	if err := c.Audit(); err != nil {
		t.Error(err)
	}
}

func TestNewestProtectedEntriesStay(t *testing.T) {
	c := newWrittenCache()
	const sets = 5 * writtenRoom
	for i := range sets {
		c.set(i, true)
	}
	c.wantKept(t, sets-writtenRoom/4, sets, 100)
	for i := range sets { // unprotected entries do not push them out
		c.set(sets+i, false)
	}
	c.wantKept(t, sets-writtenRoom/4, sets, 100)
}

func TestEntryThatIsSetAgainIsProtectedAgain(t *testing.T) {
	c := newWrittenCache()
	const again, sets = 20, 5 * writtenRoom
	for i := range sets {
		c.set(again+i, true)
		if i%(writtenRoom/5) == 0 {
			c.wantKept(t, 0, min(i, again), 100)
			for key := range again {
				c.set(key, true)
			}
		}
	}
}

func TestEntriesThatAreReadSurviveFloodOfProtectedOnes(t *testing.T) {
	c := newWrittenCache()
	const read = writtenRoom / 5
	for i := range read {
		c.set(i, true)
		c.get(i)
	}
	for i := range 20 * writtenRoom {
		c.set(read+i, true)
		if i%5 == 0 { // each key once while the flood fills the whole cache
			c.get(i / 5 % read)
		}
	}
	c.wantKept(t, 0, read, 90)
}

func TestProtectedEntriesStayLongerIfReadersComeLate(t *testing.T) {
	c := newWrittenCache()
	const later, sets = writtenRoom / 2, 10 * writtenRoom
	for i := range sets {
		c.set(i, true)
		c.get(i - later)
	}
	c.wantKept(t, sets-later, sets, 90)
}

func TestProtectionCostsFillsAfterMissesFewHits(t *testing.T) {
	const gets = 100_000
	hitRatio := func(protected bool) (percent float64) {
		c, zipf := newWrittenCache(), rand.NewZipf(rand.New(rand.NewPCG(1, 2)), 1.01, 1, 100_000)
		for range gets {
			if key := int(zipf.Uint64()); c.get(key) {
				percent += 100.0 / gets
			} else {
				c.set(key, protected)
			}
		}
		return percent
	}
	got, without := hitRatio(true), hitRatio(false)
	t.Logf("the hit ratio is %.1f %%, and %.1f %% without protection", got, without)
	if got < without-2 {
		t.Error("protection costs more than 2 points")
	}
}

func TestResizeEvictsProtectedEntriesLast(t *testing.T) {
	c := newWrittenCache()
	for i := range writtenRoom {
		c.set(i, true)
	}
	c.Resize(c.Bytes()/2, 0)
	c.wantKept(t, writtenRoom*3/4, writtenRoom, 100)
	c.Resize(0, 0)
	if c.Len() != 0 {
		t.Errorf("%d entries are left, want none", c.Len())
	}
}
