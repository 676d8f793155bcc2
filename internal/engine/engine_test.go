package engine

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/lifecycle"
)

// badItem returns an item as it comes from a peer whose codec differs: it cannot be decoded.
func badItem() item {
	return item{bytes: "bad", size: 3, decoded: new(decoded), expires: in(time.Hour)}
}

// newDecodingProcess returns a process whose values are the numbers of their loads, and a counter of these.
func newDecodingProcess(t *testing.T) (*process, *atomic.Int32) {
	loads := new(atomic.Int32)
	return newLoneProcess(t, func(cfg *Config) {
		cfg.Load = func(context.Context, []string) []Loaded {
			return []Loaded{{Value: Value{Bytes: fmt.Sprint(loads.Add(1))}}}
		}
		cfg.Decode = func(bytes string) (Ref, error) {
			_, err := strconv.Atoi(bytes)
			return Ref(&bytes), err
		}
	}), loads
}

// Of many callers that get the same undecodable value, the last to notice must not drop the value
// that the first has loaded, or each would load again.
func TestUndecodableValueDropsNoNewerOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, loads := newDecodingProcess(t)
		late := badItem()
		plant(p.cache, "k", late)
		if v, err := getString(t.Context(), p.cache, "k"); err != nil || v != "1" {
			t.Fatalf("Get = %s, %v, want 1 from the loader", v, err)
		}
		if _, err := p.cache.store.decode("k", &late); err == nil {
			t.Fatal("decode of a value that cannot be decoded: no error")
		}
		if v, err := getString(t.Context(), p.cache, "k"); err != nil || v != "1" || loads.Load() != 1 {
			t.Errorf("Get = %s, %v after %d loads, want 1 after 1", v, err, loads.Load())
		}
	})
}

// The load that replaces an undecodable value may join one that is still asking previous owners, and
// so end with a value of the same kind.
func TestUndecodableValueFromJoinedLoadIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := newDecodingProcess(t)
		c := p.cache
		for key, get := range map[string]func(key string) (string, error){
			"Get": func(key string) (string, error) { return getString(t.Context(), c, key) },
			"GetMany": func(key string) (got string, _ error) {
				errs := c.Engine.GetMany(t.Context(), []string{key}, func(_ string, v Value) { got = *(*string)(v.Decoded) })
				return got, errors.Join(errs...)
			},
		} {
			f, _, err := c.store.flights.join(loadFlight, key, 1, true, anyJoiner)
			if err != nil {
				t.Fatal(err)
			}
			bad := badItem()
			c.Entries.keepLocked(key, &bad, clock.Now())
			go func() {
				synctest.Wait() // until the caller has joined
				c.store.flights.end(f, outcome{item: badItem()})
			}()
			if v, err := get(key); err != nil || v == "" {
				t.Errorf("%s = %s, %v, want a value from the loader", key, v, err)
			}
		}
	})
}

func TestDecodedValueStaysCharged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 1000
		p := newLoneProcess(t, func(cfg *Config) {
			cfg.Decode = func(bytes string) (Ref, error) { return Ref(&bytes), nil }
			cfg.Measure = func(Ref, string) uint32 { return size }
		})
		m := p.cache.Entries
		plant(p.cache, "k", m.newItem("v", false, in(time.Hour)))
		want := m.lru.Bytes() - decodedSize + size
		for range 2 {
			if v, err := getString(t.Context(), p.cache, "k"); err != nil || v != "v" {
				t.Fatalf("Get = %s, %v, want v", v, err)
			}
			m.update("k", clock.Now(), func(it *item) { it.wanted = true })
			if got := m.lru.Bytes(); got != want {
				t.Errorf("after a Get and a change of the record, the entry is charged %d bytes, want %d", got, want)
			}
		}
	})
}

// A process that was cut off has removed a key twice, and only the second Remove has arrived.
func TestLoadAfterGapIsNotKept(t *testing.T) {
	for seq, want := range map[uint64]int32{1: 1, 2: 3} {
		synctest.Test(t, func(t *testing.T) {
			var loads atomic.Int32
			p := newLoneProcess(t, func(cfg *Config) {
				cfg.OriginLag = time.Second
				cfg.Load = func(context.Context, []string) []Loaded {
					return []Loaded{{Value: Value{Bytes: fmt.Sprint(loads.Add(1))}}}
				}
			})
			p.cache.store.apply(invalidation.NewInvalidation(invalidation.ID{Boot: 77, Seq: seq}, p.cache.cfg.Name, []string{"k"}))
			for range 3 {
				if _, err := getString(t.Context(), p.cache, "k"); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Millisecond)
			}
			if got := loads.Load(); got != want {
				t.Errorf("3 Gets after Remove number %d of a peer cause %d loads, want %d", seq, got, want)
			}
		})
	}
}

func TestLeftNodeKeepsReloadedValueLikeACopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := newDecodingProcess(t)
		p.ring.Store(p.ring.Load().InStage(lifecycle.LeftLast, clock.Now()))
		plant(p.cache, "k", badItem())
		if v, err := getString(t.Context(), p.cache, "k"); err != nil || v != "1" {
			t.Fatalf("Get = %s, %v, want 1 from the loader", v, err)
		}
		time.Sleep(p.cache.cfg.CopyTTL)
		if v, ok := p.cache.Peek("k"); ok {
			t.Errorf("Peek after CopyTTL = %v, want nothing", v)
		}
	})
}
