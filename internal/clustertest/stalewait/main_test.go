// Package stalewait_test tests Options.StaleWait, mostly beside the same cache with StaleFor alone.
package stalewait_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/cachetest"
	"github.com/peercache/peercache/internal/clustertest"
)

func TestMain(m *testing.M) { clustertest.Main(m) }

const (
	staleWait   = 200 * time.Millisecond
	usualLoad   = 20 * time.Millisecond
	loadTimeout = 10 * time.Second

	// network is more than the messages of one Get take.
	network = 10 * time.Millisecond
)

// The versions of all rows, before and after [database.expire].
const (
	old = iota + 1
	current
)

// A mood says how long the n-th call of the loader takes, and how it ends.
type mood func(n int64) (time.Duration, error)

var (
	isHealthy    mood = func(int64) (time.Duration, error) { return usualLoad, nil }
	isSlow       mood = func(int64) (time.Duration, error) { return time.Second, nil }
	fails        mood = func(int64) (time.Duration, error) { return usualLoad, clustertest.ErrDown }
	hangs        mood = func(int64) (time.Duration, error) { return time.Hour, nil }
	hasNoRows    mood = func(int64) (time.Duration, error) { return usualLoad, peercache.ErrNotFound }
	isRarelySlow mood = func(n int64) (time.Duration, error) {
		if n%100 == 50 {
			return isSlow(n)
		}
		return isHealthy(n)
	}
)

// A database has one version for all its rows. Old versions expire after a second, and later ones after a minute.
type database struct {
	version, calls atomic.Int64
	mood           atomic.Pointer[mood]
}

func newDatabase() *database {
	db := new(database)
	db.version.Store(old)
	db.mood.Store(&isHealthy)
	return db
}

func (db *database) load(ctx context.Context, _ string) (int64, time.Duration, error) {
	version := db.version.Load()
	took, err := (*db.mood.Load())(db.calls.Add(1))
	select {
	case <-time.After(took):
	case <-ctx.Done():
		return 0, 0, ctx.Err()
	}
	if version == old {
		return version, time.Second, err
	}
	return version, time.Minute, err
}

func (db *database) loadMany(ctx context.Context, keys []string) (map[string]int64, time.Duration, error) {
	version, ttl, err := db.load(ctx, "")
	rows := make(map[string]int64, len(keys))
	for _, key := range keys {
		rows[key] = version
	}
	return rows, ttl, err
}

// expire loads keys into a cache, and lets them expire. Then the rows change without a Remove, and the database gets a mood.
func (db *database) expire(t *testing.T, cache clustertest.Getter[int64], keys []string, then mood) {
	t.Helper()
	var gets sync.WaitGroup
	for _, key := range keys {
		gets.Go(func() { want(t.Context(), t, cache, key, old, time.Second) })
	}
	gets.Wait()
	time.Sleep(2 * time.Second)
	db.change(then)
}

func (db *database) change(then mood) {
	db.version.Store(current)
	db.calls.Store(0)
	db.mood.Store(&then)
}

func options(replicas int) *peercache.Options {
	return &peercache.Options{StaleFor: time.Hour, StaleWait: staleWait, Replicas: replicas}
}

// newCluster returns a cluster that has forgotten the rings of its start, so that no load asks previous owners.
func newCluster(t *testing.T, n int) *cachetest.Cluster {
	t.Helper()
	c := clustertest.NewCluster(t, n)
	time.Sleep(time.Minute)
	return c
}

func keysUpTo(n int) (keys []string) {
	for i := range n {
		keys = append(keys, fmt.Sprint(i))
	}
	return keys
}

// want fails the test unless a Get returns a version within some time. It returns how long the Get has taken.
func want(ctx context.Context, t *testing.T, cache clustertest.Getter[int64], key string, version int64, within time.Duration) time.Duration {
	t.Helper()
	began := time.Now()
	got, err := cache.Get(ctx, key)
	took := time.Since(began)
	if got != version || err != nil || took > within {
		t.Errorf("Get(%s) = %d, %v after %v, want %d within %v", key, got, err, took, version, within)
	}
	return took
}
