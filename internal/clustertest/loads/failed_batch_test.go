package loads_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/cachetest"
	"github.com/peercache/peercache/internal/clustertest"
)

// Values that a batch loader returns beside an error, as after "return lists, rows.Err()".

const (
	valuesBesideError = "both values and an error"
	suspectTTL        = 5 * time.Second
)

// A fragileQuery returns "complete" for each key. While it is broken, it returns "cut" for each key, beside an error.
type fragileQuery struct {
	isBroken atomic.Bool
	calls    atomic.Int64
}

func newBrokenQuery() *fragileQuery {
	q := new(fragileQuery)
	q.isBroken.Store(true)
	return q
}

func (q *fragileQuery) load(_ context.Context, keys []string) (map[string]string, time.Duration, error) {
	q.calls.Add(1)
	if q.isBroken.Load() {
		return sameForAll(keys, "cut"), time.Hour, clustertest.ErrDown
	}
	return sameForAll(keys, "complete"), time.Hour, nil
}

func sameForAll(keys []string, value string) map[string]string {
	values := make(map[string]string)
	for _, key := range keys {
		values[key] = value
	}
	return values
}

func TestValueBesideErrorIsCachedForFiveSecondsAtMost(t *testing.T) {
	type keyErrors = peercache.KeyErrors[int]
	down, manyMissing := clustertest.ErrDown, errors.Join(slices.Repeat([]error{sql.ErrNoRows}, 20)...)
	for name, c := range map[string]struct {
		err               error
		ttl, maxTTL, want time.Duration
		warnings          int
	}{
		"long TTL":                  {down, time.Hour, 0, suspectTTL, 1},
		"TTL 0":                     {down, 0, 0, suspectTTL, 1},
		"short TTL":                 {down, time.Second, 0, time.Second, 1},
		"negative TTL":              {down, -1, 0, 0, 1},
		"short MaxTTL":              {down, 0, time.Second, time.Second, 1},
		"ErrOverloaded":             {peercache.ErrOverloaded, time.Hour, 0, suspectTTL, 1},
		"not found and a failure":   {errors.Join(peercache.ErrNotFound, down), time.Hour, 0, suspectTTL, 1},
		"many rows and a failure":   {errors.Join(manyMissing, down), time.Hour, 0, suspectTTL, 1},
		"KeyErrors of another type": {peercache.KeyErrors[string]{}, time.Hour, 0, suspectTTL, 1},
		"no error":                  {nil, time.Minute, 0, time.Minute, 0},
		"KeyErrors":                 {keyErrors{2: down}, time.Minute, 0, time.Minute, 0},
		"nil KeyErrors":             {keyErrors(nil), time.Minute, 0, time.Minute, 0},
		"joined, empty KeyErrors":   {fmt.Errorf("query: %w", errors.Join(keyErrors{}, down)), time.Minute, 0, time.Minute, 0},
		"ErrNotFound":               {fmt.Errorf("query: %w", peercache.ErrNotFound), time.Minute, 0, time.Minute, 0},
		"errors of NotFound":        {manyMissing, time.Minute, 0, time.Minute, 0},
	} {
		t.Run(name, func(t *testing.T) {
			withAndWithoutNode(t, func(t *testing.T, node *peercache.Node, log *warningLog) {
				cache := peercache.NewKeyedBatch("c", func(context.Context, []int) (map[int]string, time.Duration, error) {
					return map[int]string{1: "one"}, c.ttl, c.err
				}, &peercache.Options{Node: node, MaxTTL: c.maxTTL, NotFound: []error{sql.ErrNoRows}})
				if got, err := cache.GetMany(t.Context(), []int{1, 2}); got[1] != "one" {
					t.Fatalf("GetMany = %v, %v; want the value of key 1", got, err)
				}
				time.Sleep(c.want * 9 / 10) // jitter takes up to a twentieth
				if _, ok := cache.Peek(1); !ok && c.want > 0 {
					t.Errorf("the value is gone after %v, want it for about %v", c.want*9/10, c.want)
				}
				time.Sleep(c.want / 10)
				if _, ok := cache.Peek(1); ok {
					t.Errorf("the value is still cached after %v", c.want)
				}
				log.want(t, c.warnings, valuesBesideError)
				log.want(t, 0, "MaxTTL")
			})
		})
	}
}

func TestValuesBesideErrorAreLoggedOnceAMinute(t *testing.T) {
	withAndWithoutNode(t, func(t *testing.T, node *peercache.Node, log *warningLog) {
		cache := peercache.NewBatch("c", func(context.Context, []string) (map[string]string, time.Duration, error) {
			return map[string]string{"k": "cut"}, time.Hour, clustertest.ErrDown
		}, &peercache.Options{Node: node})
		if _, err := cache.Get(t.Context(), "without value"); !errors.Is(err, clustertest.ErrDown) {
			t.Errorf("Get = %v, want the loader's error", err)
		}
		log.want(t, 0, valuesBesideError)
		for range 10 {
			want(t, cache, "k", "cut")
			time.Sleep(10 * time.Second)
		}
		log.want(t, 2, valuesBesideError, "WARN", "cache=c", "origin down", "return no values", "KeyErrors")
	})
}

func TestNoProcessKeepsValueOfFailedQuery(t *testing.T) {
	for name, opts := range map[string]*peercache.Options{
		"defaults":  nil,
		"CopyTTL":   {CopyTTL: time.Hour},
		"Replicas":  {Replicas: 1},
		"OriginLag": {OriginLag: 30 * time.Second},
		"StaleWait": {StaleFor: time.Hour, StaleWait: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				query := newBrokenQuery()
				caches := cachetest.CachesBatch(clustertest.NewCluster(t, 3), "c", query.load, opts)
				if err := caches[0].Remove(t.Context(), "k"); err != nil { // which begins the OriginLag
					t.Fatal(err)
				}
				for range 5 {
					for _, cache := range caches {
						want(t, cache, "k", "cut")
					}
					query.isBroken.Store(false)
					time.Sleep(suspectTTL / 5)
				}
				for _, cache := range caches {
					want(t, cache, "k", "complete")
				}
			})
		})
	}
}

// BatchLoader names both exceptions.
func TestValueOfFailedQueryLastsLongerIfStaleOrInOuterValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		query := newBrokenQuery()
		inner := peercache.NewBatch("inner", query.load, &peercache.Options{StaleFor: time.Hour})
		outer := peercache.New("outer", peercache.TTL(time.Hour, inner.Get), nil)
		want(t, outer, "k", "cut")
		query.isBroken.Store(false)
		time.Sleep(30 * time.Minute)
		want(t, inner, "k", "cut") // which starts the reload
		synctest.Wait()
		want(t, inner, "k", "complete")
		want(t, outer, "k", "cut")
	})
}

func TestKeysOfGetManyStayInOneCallAfterFailedQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		query, keys := newBrokenQuery(), numbered("k", 50)
		cache := peercache.NewBatch("c", query.load, nil)
		for range 70 * 6 { // 70 minutes
			if _, err := cache.GetMany(t.Context(), keys); err != nil {
				t.Fatal(err)
			}
			query.isBroken.Store(false)
			time.Sleep(10 * time.Second)
		}
		if got := query.calls.Load(); got != 3 {
			t.Errorf("%d calls of the loader, want 3: the failed query, its repetition, and one after the TTL", got)
		}
	})
}

// One shard of four is down, and a page of 100 keys is read ten times a second for a minute. Each GetMany calls the loader for the failed
// keys, and must not take the healthy keys along each time.
func TestHealthyShardsAreReloadedOnlyWhenTheirValuesExpire(t *testing.T) {
	for name, c := range map[string]struct {
		err       error
		mostLoads int64 // of each healthy key
	}{
		"plain error": {clustertest.ErrDown, 14},
		"KeyErrors":   {errors.Join(peercache.KeyErrors[int]{}, clustertest.ErrDown), 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			var calls, loads atomic.Int64
			cache := peercache.NewKeyedBatch("c", func(_ context.Context, ids []int) (map[int]int, time.Duration, error) {
				values := make(map[int]int)
				for _, id := range ids {
					if id%4 != 0 {
						values[id] = id
					}
				}
				calls.Add(1)
				loads.Add(int64(len(values)))
				return values, time.Hour, c.err
			}, nil)
			page := make([]int, 100)
			for i := range page {
				page[i] = i
			}
			for range 600 {
				if got, err := cache.GetMany(t.Context(), page); len(got) != 75 {
					t.Fatalf("%s: GetMany = %d values, %v; want 75 values", name, len(got), err)
				}
				time.Sleep(100 * time.Millisecond)
			}
			t.Logf("%s: %d calls, %d loads of healthy keys", name, calls.Load(), loads.Load())
			if got := loads.Load(); got > 75*c.mostLoads {
				t.Errorf("%s: %d loads of healthy keys, want %d at most", name, got, 75*c.mostLoads)
			}
		})
	}
}
