package cachetest

import (
	"context"
	"io"
	"log/slog"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

// A testLog writes to a test's log until the test ends. A later call of its Log
// would panic.
type testLog struct {
	tb testing.TB

	// stopping is set when the cleanup stops the nodes. It gives them no time to
	// leave, so they would warn of what no test has done wrong.
	stopping atomic.Bool

	mu    sync.Mutex // guards the fields below; held while logging, so that end waits for running calls
	ended bool
}

func (l *testLog) handler() slog.Handler {
	if !testing.Testing() {
		return l.wrap(slog.DiscardHandler)
	}
	h := nodeHandler{Handler: slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelInfo}), log: l, least: slog.LevelInfo}
	// Without -v, go test prints the log of a test only if the test fails, but the log of a benchmark always.
	if !testing.Verbose() {
		h.least = slog.LevelWarn
		if strings.HasPrefix(l.tb.Name(), "Benchmark") { // tb may be a wrapper of a *testing.B
			h.least = math.MaxInt
		}
	}
	return h
}

// wrap returns the handler of a node whose lines go to h instead of the test's log.
func (l *testLog) wrap(h slog.Handler) slog.Handler {
	return nodeHandler{Handler: h, log: l, least: math.MinInt}
}

func (l *testLog) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ended {
		return 0, io.ErrClosedPipe
	}
	l.tb.Log(strings.TrimSuffix(string(line), "\n"))
	return len(line), nil
}

func (l *testLog) end() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ended = true
}

// A nodeHandler is the log handler of a node in a test.
type nodeHandler struct {
	slog.Handler
	log *testLog

	// least is the lowest level of the lines that are kept. Lines about values and
	// errors that do not arrive as they were are kept at any level.
	least slog.Level
}

// ComparesEveryValue tells the node to compare each value that it serializes
// with its decoded copy, and not only a sample.
func (nodeHandler) ComparesEveryValue() {}

func (h nodeHandler) Handle(ctx context.Context, r slog.Record) error {
	isLoss := strings.HasPrefix(r.Message, "peercache: a value") || strings.HasPrefix(r.Message, "peercache: an error reaches")
	if !isLoss && (r.Level < h.least || h.log.stopping.Load()) {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

func (h nodeHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return nodeHandler{h.Handler.WithAttrs(attrs), h.log, h.least}
}

func (h nodeHandler) WithGroup(name string) slog.Handler {
	return nodeHandler{h.Handler.WithGroup(name), h.log, h.least}
}
