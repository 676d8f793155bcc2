package groupcache

import (
	"context"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// A logBuffer collects the lines of a logger.
type logBuffer struct {
	mu    sync.Mutex
	lines []string
}

func (b *logBuffer) Write(line []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.lines = append(b.lines, string(line))
	return len(line), nil
}

// warningsOf returns the number of lines that advise a timeout for a group's getter.
func (b *logBuffer) warningsOf(group string) (n int) {
	synctest.Wait()
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, line := range b.lines {
		if strings.Contains(line, "level=WARN") && strings.Contains(line, "WithTimeout") && strings.Contains(line, "group="+group) {
			n++
		}
	}
	return n
}

// takes returns a getter that succeeds after a time, or fails when its context or the test ends.
func takes(t *testing.T, d time.Duration) GetterFunc {
	t.Helper()
	return func(ctx context.Context, key string, dest Sink) error {
		select {
		case <-time.After(d):
			return dest.SetString(key)
		case <-ctx.Done():
			return ctx.Err()
		case <-t.Context().Done():
			return context.Canceled
		}
	}
}

// giveUpOn begins a load, and stops waiting for it after 100 ms.
func giveUpOn(t *testing.T, g *Group, key string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if err := g.Get(ctx, key, StringSink(new(string))); err == nil {
		t.Fatalf("Get(%q) succeeded, want a timeout", key)
	}
}

func TestHungGettersWarnOnceAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log logBuffer
		r := new(registry)
		r.newPool("http://127.0.0.1:1", nil).NodeOptions.Logger = slog.New(slog.NewTextHandler(&log, nil))
		hung := r.newGroup("hung", 1<<20, takes(t, time.Hour))
		for i := range 599 {
			giveUpOn(t, hung, strconv.Itoa(i))
		}
		if n := log.warningsOf("hung"); n != 0 {
			t.Errorf("%d warnings within the first minute, want none", n)
		}
		time.Sleep(time.Minute)
		if n := log.warningsOf("hung"); n != 1 {
			t.Errorf("%d warnings of the getters that began within one minute, want 1", n)
		}

		giveUpOn(t, hung, "later")
		giveUpOn(t, r.newGroup("other", 1<<20, takes(t, time.Hour)), "key")
		time.Sleep(time.Minute)
		if n := log.warningsOf("hung"); n != 2 {
			t.Errorf("%d warnings after a later getter has hung too, want 2", n)
		}
		if n := log.warningsOf("other"); n != 1 {
			t.Errorf("%d warnings of another group, want 1", n)
		}
	})
}

func TestOnlyGettersOfOverAMinuteWarnAndStillSucceed(t *testing.T) {
	for duration, want := range map[time.Duration]int{59 * time.Second: 0, 10 * time.Minute: 1} {
		synctest.Test(t, func(t *testing.T) {
			var log logBuffer
			defer slog.SetDefault(slog.Default())
			slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil))) // there is no pool
			g := new(registry).newGroup("slow", 1<<20, takes(t, duration))
			giveUpOn(t, g, "key")
			if got := get(t, g, "key"); got != "key" {
				t.Errorf("a getter of %v loaded %q, want key", duration, got)
			}
			time.Sleep(time.Hour)
			if n := log.warningsOf("slow"); n != want {
				t.Errorf("%d warnings of a getter of %v, want %d", n, duration, want)
			}
		})
	}
}
