package lru

import (
	"maps"
	"math/rand/v2"
	"testing"

	"github.com/peercache/peercache/internal/testtier"
)

// lookup returns all refs that a probe for hash finds.
func (x *index) lookup(hash uint32) map[ref]bool {
	met := map[ref]bool{}
	slots := x.slots()
	if len(slots) == 0 {
		return met
	}
	for i := home(hash, len(slots)); slots[i] != 0; i = next(i, len(slots)) {
		if uint32(slots[i]>>32) == hash {
			met[ref(slots[i])] = true
		}
	}
	return met
}

// Adds and removes words with different kinds of hashes: evenly spread ones; few, so that
// many are equal; one in ten at the end of the table, so that probes wrap around; and only
// the lowest and the highest.
func TestIndexMatchesMap(t *testing.T) {
	testtier.Slow(t)
	t.Parallel()
	seed := testtier.Seed()
	t.Logf("seed %d", seed)
	for name, hash := range map[string]func(r *rand.Rand) uint32{
		"spread": (*rand.Rand).Uint32,
		"few":    func(r *rand.Rand) uint32 { return r.Uint32N(40) * 0x06543210 },
		"at the end": func(r *rand.Rand) uint32 {
			if r.IntN(10) > 0 {
				return r.Uint32()
			}
			return ^uint32(0) - r.Uint32N(1<<16)
		},
		"extremes": func(r *rand.Rand) uint32 { return -(r.Uint32() & 1) },
	} {
		t.Run(name, func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 0))
			var x index
			want := map[uint32]map[ref]bool{}
			type entry struct {
				hash uint32
				r    ref
			}
			var all []entry
			limit, steps := 4000, 20_000
			if name == "extremes" || name == "few" {
				limit, steps = 300, 3000 // a probe passes all entries with the same hash
			}
			grown, shrunk := false, false
			for i := range steps {
				slots := len(x.slots())
				if rising := i < steps/2; len(all) == 0 || len(all) < limit && r.IntN(10) < 2 == !rising {
					e := entry{hash(r), ref(i + 1)}
					x.add(e.hash, e.r)
					all = append(all, e)
					if want[e.hash] == nil {
						want[e.hash] = map[ref]bool{}
					}
					want[e.hash][e.r] = true
				} else {
					at := r.IntN(len(all))
					e := all[at]
					x.remove(e.hash, e.r)
					delete(want[e.hash], e.r)
					all[at] = all[len(all)-1]
					all = all[:len(all)-1]
				}
				grown, shrunk = grown || len(x.slots()) > slots, shrunk || len(x.slots()) < slots
				if x.n != len(all) {
					t.Fatalf("%d entries are counted, want %d", x.n, len(all))
				}
				if i%500 != 0 && i != steps-1 {
					continue
				}
				if err := x.audit(); err != nil {
					t.Fatal(err)
				}
				for h, refs := range want {
					if got := x.lookup(h); !maps.Equal(got, refs) {
						t.Fatalf("a probe for %x finds %v, want %v", h, got, refs)
					}
				}
			}
			if !grown || shrunk != (limit > 1000) {
				t.Errorf("grown, shrunk = %t, %t with up to %d entries, want true, %t", grown, shrunk, limit, limit > 1000)
			}
		})
	}
}

func TestIndexDoesNotResizeRepeatedly(t *testing.T) {
	t.Parallel()
	var x index
	n := 0
	for ; len(x.slots()) < 4*doubleUntil || (n+1)*maxLoadDen <= len(x.slots())*maxLoadNum; n++ {
		x.add(uint32(n)*0x9e3779b9, ref(n+1))
	}
	for _, at := range []int{n, len(x.slots())/4 + 1} { // the sizes at which it grows and shrinks
		for ; n > at; n-- {
			x.remove(uint32(n-1)*0x9e3779b9, ref(n))
		}
		resized := 0
		for range 100 {
			slots := len(x.slots())
			x.add(uint32(n)*0x9e3779b9, ref(n+1))
			x.add(uint32(n+1)*0x9e3779b9, ref(n+2))
			for _, i := range []int{n, n + 1, n - 1, n - 2} {
				x.remove(uint32(i)*0x9e3779b9, ref(i+1))
				if len(x.slots()) != slots {
					resized, slots = resized+1, len(x.slots())
				}
			}
			x.add(uint32(n-2)*0x9e3779b9, ref(n-1))
			x.add(uint32(n-1)*0x9e3779b9, ref(n))
		}
		if resized > 2 {
			t.Errorf("the table changed its length %d times around %d entries, want at most twice", resized, n)
		}
	}
}
