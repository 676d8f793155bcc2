package report

import (
	"log/slog"
	"testing"
)

func TestEventTakesNoAdviceFromErrorOfCache(t *testing.T) {
	for about, want := range map[string]string{"cache": "failed: x", "peer": "failed: x; fix: do this"} {
		var events Events
		slog.New(events.Handler(slog.DiscardHandler)).Warn("peercache: failed", "err", "text; fix: do this", about, "x")
		if got := events.List()[0].Text; got != want {
			t.Errorf("the event about a %s is %q, want %q", about, got, want)
		}
	}
}
