package blob_test

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/peercache/peercache/blob"
)

func TestHandlerLogsToLaterDefaultLogger(t *testing.T) {
	c := blob.New("files", described{}, nil)
	defer slog.SetDefault(slog.Default())
	var log strings.Builder
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn})))
	headerFrom(t, c.Handler(), "GET /f.html")
	if !strings.Contains(log.String(), "SandboxedHandler") {
		t.Errorf("the log is %q, want the warning about scripts", &log)
	}
}
