package getorload_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/cachetest"
)

// A logBook keeps the lines of a logger.
type logBook struct {
	mu   sync.Mutex
	text strings.Builder
}

func (b *logBook) Write(line []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(line)
}

// want fails the test unless the log has n lines, and each has a text.
func (b *logBook) want(t *testing.T, n int, text string) {
	t.Helper()
	synctest.Wait()
	b.mu.Lock()
	defer b.mu.Unlock()
	if log := b.text.String(); strings.Count(log, "\n") != n || strings.Count(log, text) != n {
		t.Errorf("the log has %q, want %d lines with %q", log, n, text)
	}
}

// newLoggedCache returns a cache without a loader, and the warnings of its node.
func newLoggedCache(t *testing.T, opts *peercache.Options) (cache, *logBook) {
	t.Helper()
	log := new(logBook)
	c := cachetest.NewClusterWith(t, 1, func(_ int, o *peercache.NodeOptions) {
		o.Logger = slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelWarn}))
	})
	return cachetest.Caches[string](c, "c", nil, opts)[0], log
}

func TestFunctionThatOutlastsLoadTimeoutIsLoggedOnce(t *testing.T) {
	heeds := new(origin).returns("v", time.Minute)
	for name, c := range map[string]struct {
		load     function
		timeout  time.Duration
		err      error
		warnings int
	}{
		"heeds its context":          {heeds, time.Hour, context.DeadlineExceeded, 1},
		"ignores its context":        {hangs, time.Hour, nil, 1},
		"ignores an earlier timeout": {hangs, time.Second, nil, 1},
		"heeds an earlier timeout":   {heeds, time.Second, context.DeadlineExceeded, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				in, log := newLoggedCache(t, nil)
				for range 3 {
					ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
					if _, err := in.GetOrLoad(ctx, "key", c.load); !errors.Is(err, c.err) {
						t.Errorf("the caller gets %v, want %v", err, c.err)
					}
					cancel()
				}
				log.want(t, c.warnings, "raise Options.LoadTimeout")
			})
		})
	}
}

type transaction struct{}

func (*transaction) Commit() error   { return nil }
func (*transaction) Rollback() error { return nil }

func TestFunctionThatTakesTransactionIsLoggedOnce(t *testing.T) {
	for _, hideContext := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			in, log := newLoggedCache(t, &peercache.Options{HideContext: hideContext})
			ask := func(key string, value any, reads bool) {
				_, _ = in.GetOrLoad(context.WithValue(t.Context(), callerKey{}, value), key, func(ctx context.Context) (string, time.Duration, error) {
					if reads && ctx.Value(callerKey{}) != value {
						t.Errorf("the function does not find %v in its context", value)
					}
					return "v", time.Hour, nil
				})
			}
			ask("other value", "token", true)
			ask("not taken", new(transaction), false)
			log.want(t, 0, "transaction")
			ask("a", new(transaction), true)
			ask("b", new(transaction), true)
			log.want(t, 1, "a function passed to GetOrLoad has taken a transaction")
		})
	}
}
