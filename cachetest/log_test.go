package cachetest

import (
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
)

// A logged is a testing.TB that keeps the lines of its log.
type logged struct {
	testing.TB
	lines []string
}

func (l *logged) Log(args ...any) { l.lines = append(l.lines, fmt.Sprint(args...)) }

func TestLogIgnoresLinesAfterTestEnds(t *testing.T) {
	tb := &logged{TB: t}
	l := &testLog{tb: tb}
	logger := slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{
		ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
			if a.Key == slog.TimeKey {
				return slog.Attr{}
			}
			return a
		},
	}))
	logger.Info("before")
	l.end()
	logger.Info("after")
	if got, want := fmt.Sprint(tb.lines), "[level=INFO msg=before]"; got != want {
		t.Errorf("logged %s, want %s", got, want)
	}
}

func TestLineAboutLossIsKeptAtLevelInfo(t *testing.T) {
	tb := &logged{TB: t}
	slog.New((&testLog{tb: tb}).handler()).Info("peercache: a value arrives without a field")
	if len(tb.lines) != 1 {
		t.Errorf("logged %q, want one line", tb.lines)
	}
}

func TestBubbleIsDetected(t *testing.T) {
	if inBubble() {
		t.Error("inBubble() = true outside a bubble")
	}
	synctest.Test(t, func(t *testing.T) {
		if !inBubble() {
			t.Error("inBubble() = false inside a bubble")
		}
	})
}
