package report

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
)

// maxEvents is how many events a node remembers (arbitrary: each of them travels in each report).
const maxEvents = 10

// Events are the last lines that a node has logged at level Info and above, also if its logger drops
// them. The chatter of the gossip library is left out. The zero value is ready.
type Events struct {
	mu   sync.Mutex // guards the field below
	last []logged   // the oldest first
}

type logged struct {
	at      int64
	text    string
	warning bool
}

// add notes a line with the attributes that name a process or a cache, and the cure that an error names.
// The rest may contain keys. So may all of an error about a cache, in which a key could pose as the cure.
func (e *Events) add(r slog.Record) {
	text, named, cure := strings.TrimPrefix(r.Message, "peercache: "), ": ", ""
	isAboutCache := false
	r.Attrs(func(a slog.Attr) bool {
		isAboutCache = isAboutCache || a.Key == "cache"
		if slices.Contains([]string{"cache", "peer", "url", "urls", "seeds"}, a.Key) {
			text += named + strings.Trim(a.Value.String(), "[]")
			named = ", "
		}
		if a.Key == "err" {
			if _, fix, ok := strings.Cut(a.Value.String(), "; fix: "); ok {
				cure = "; fix: " + fix
			}
		}
		return true
	})
	if !isAboutCache {
		text += cure
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.last = append(e.last[max(len(e.last)+1-maxEvents, 0):], logged{clock.Now(), text, r.Level >= slog.LevelWarn})
}

// List returns the events, the oldest first.
func (e *Events) List() (all []Event) {
	now := clock.Now()
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, event := range e.last {
		all = append(all, Event{Ago: time.Duration(now - event.at), Text: event.text, Warning: event.warning})
	}
	return all
}

// Handler returns a handler that notes records, and passes them on to a logger's own.
func (e *Events) Handler(own slog.Handler) slog.Handler { return eventHandler{own, e} }

type eventHandler struct {
	slog.Handler
	events *Events
}

func (h eventHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= slog.LevelInfo || h.Handler.Enabled(ctx, level)
}

func (h eventHandler) Handle(ctx context.Context, r slog.Record) error {
	if r.Level >= slog.LevelInfo && !strings.HasPrefix(r.Message, "gossip: ") {
		h.events.add(r)
	}
	if !h.Handler.Enabled(ctx, r.Level) {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

func (h eventHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return eventHandler{h.Handler.WithAttrs(attrs), h.events}
}

func (h eventHandler) WithGroup(name string) slog.Handler {
	return eventHandler{h.Handler.WithGroup(name), h.events}
}
