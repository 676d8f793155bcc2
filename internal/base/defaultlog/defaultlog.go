// Package defaultlog provides a logger that follows [slog.SetDefault]. A program may set its default
// logger after it has created a node. The logger that slog.Default returned before that passes all
// lines on at level Info, so that a filter for warnings would drop them.
package defaultlog

import (
	"context"
	"log/slog"
	"slices"
)

// New returns a logger that passes each record to the current default logger. Never let the user's
// code get hold of it: if it became the default logger, it would call itself forever.
func New() *slog.Logger {
	return slog.New(handler(func() slog.Handler { return slog.Default().Handler() }))
}

// A handler is a slog.Handler that delegates each call to the handler that the function returns.
type handler func() slog.Handler

func (h handler) Enabled(ctx context.Context, level slog.Level) bool { return h().Enabled(ctx, level) }

func (h handler) Handle(ctx context.Context, r slog.Record) error { return h().Handle(ctx, r) }

func (h handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	// A handler may modify the slice that it is given, so each one needs a copy.
	return handler(func() slog.Handler { return h().WithAttrs(slices.Clone(attrs)) })
}

func (h handler) WithGroup(name string) slog.Handler {
	return handler(func() slog.Handler { return h().WithGroup(name) })
}
