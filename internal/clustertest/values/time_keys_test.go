package values_test

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/cachetest"
	"github.com/peercache/peercache/internal/clustertest"
)

func TestMapWarnsExactlyIfItsTimesAreNotFound(t *testing.T) {
	type slot struct{ Day time.Time }
	day := time.Date(2027, 5, 1, 0, 0, 0, 0, time.FixedZone("CET", 3600))
	lookUpTime(t, day, false)
	lookUpTime(t, slot{day}, false)
	lookUpTime[any](t, day, false)
	lookUpTime(t, day.In(time.FixedZone("", 19800)), false)

	lookUpTime(t, day.UTC(), true)
	lookUpTime(t, day.Unix(), true)
	lookUpTime(t, day.Local(), true)
	lookUpTime(t, day.In(time.FixedZone("", 7200)), true)
}

// lookUpTime caches a map with one key. Its element has a named zone, which is no reason for a warning.
func lookUpTime[K comparable](t *testing.T, key K, want bool) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		log := new(clustertest.Warnings)
		c := cachetest.NewClusterWith(t, 1, func(_ int, o *peercache.NodeOptions) { o.Logger = slog.New(log) })
		cache := cachetest.Caches(c, "c", peercache.TTL(time.Hour, func(context.Context, string) (map[K]time.Time, error) {
			return map[K]time.Time{key: time.Now().In(time.FixedZone("EET", 7200))}, nil
		}), nil)[0]
		m, err := cache.Get(t.Context(), "k")
		if _, found := m[key]; err != nil || found != want {
			t.Errorf("the key %v is found: %t, %v, want %t", key, found, err, want)
		}
		if warns := log.Count("t.UTC() or t.Unix()") > 0; warns == want {
			t.Errorf("the key %v of a %T causes a warning: %t, want %t", key, m, warns, !want)
		}
	})
}
