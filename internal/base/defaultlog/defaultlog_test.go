package defaultlog_test

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/peercache/peercache/internal/base/defaultlog"
)

func TestDerivedLoggerFollowsEachDefault(t *testing.T) {
	defer slog.SetDefault(slog.Default())
	logger := defaultlog.New().With("a", 1).WithGroup("g").With("b", 2)
	for _, level := range []slog.Level{slog.LevelWarn, slog.LevelDebug} {
		var log strings.Builder
		slog.SetDefault(slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: level})))
		logger.Debug("detail")
		logger.Warn("trouble", "c", 3)
		if want := "level=WARN msg=trouble a=1 g.b=2 g.c=3\n"; !strings.HasSuffix(log.String(), want) {
			t.Errorf("at level %v, the log is %q, want it to end with %q", level, &log, want)
		}
		if got, want := strings.Contains(log.String(), "detail"), level == slog.LevelDebug; got != want {
			t.Errorf("at level %v, the debug line is logged: %t, want %t", level, got, want)
		}
	}
}
