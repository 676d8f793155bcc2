package peercache_test

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
)

// A defaultLog holds what was written to the default logger.
type defaultLog struct {
	mu   sync.Mutex
	text strings.Builder
}

// captureDefaultLog replaces the default logger until the test ends.
func captureDefaultLog(t *testing.T, level slog.Level) *defaultLog {
	log, old := new(defaultLog), slog.Default()
	slog.SetDefault(slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: level})))
	t.Cleanup(func() { slog.SetDefault(old) })
	return log
}

func (l *defaultLog) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(line)
}

func (l *defaultLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

func TestNodeFollowsLaterDefaultLogger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var opts peercache.NodeOptions
		node, err := peercache.NewNode("http://127.0.0.1:1", &opts)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = node.Leave(t.Context()) }()
		if opts.Logger != nil {
			t.Error("NewNode hands out its logger, which would call itself if it became the default")
		}
		load := func(context.Context, string) (int, time.Duration, error) { return 1, 2 * time.Hour, nil }
		cache := peercache.New("users", load, &peercache.Options{Node: node})

		log := captureDefaultLog(t, slog.LevelWarn)
		if _, err := cache.Get(t.Context(), "k"); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if got := log.String(); !strings.Contains(got, "level=WARN") || !strings.Contains(got, "MaxTTL") {
			t.Errorf("the log is %q, want a warning about MaxTTL", got)
		}
	})
}
