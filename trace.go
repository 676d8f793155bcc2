package peercache

import (
	"context"
	"fmt"
	"log/slog"
	"runtime/debug"

	"github.com/peercache/peercache/internal/base/clock"
	"github.com/peercache/peercache/internal/engine"
)

// A Tracer connects a node to a distributed tracing system: see [NodeOptions].Tracer. It traces the Gets that miss this
// process's memory, and follows them across processes. Module telemetry/peercacheotel has a Tracer for OpenTelemetry.
//
// The node calls the methods concurrently, from any goroutine. They must not call the cache. If a method or the
// function that ends a span panics, the Get goes on, and each cache logs the stack once a minute at most.
type Tracer interface {
	// Start begins a span as a child of the span in ctx. It returns a context that contains the new span, and a
	// function that ends the span. The cache passes that function the operation's error, or nil.
	Start(ctx context.Context, s Span) (context.Context, func(err error))

	// Inject serializes the span in ctx for a request to a peer, in at most MaxTrace bytes. It should also
	// serialize a span that is not sampled. Otherwise the loader does not learn that decision, and each of its queries
	// may begin a trace. Inject returns nil if ctx has no span, and then the peer starts no span either.
	Inject(ctx context.Context) []byte

	// Extract returns a context that contains the span that a peer's Inject has serialized. It must tolerate
	// malformed input.
	Extract(ctx context.Context, span []byte) context.Context
}

// A Span describes one step of a Get to a [Tracer]. The manual says how [long keys] appear in it.
//
// [long keys]: https://github.com/peercache/peercache/blob/main/docs/keys.md#long-keys-and-secret-keys
type Span struct {
	Operation string   // SpanGet, SpanFetch, SpanServe or SpanLoad
	Cache     string   // the name of the cache
	Peer      string   // for SpanFetch, the URL of the peer that is asked
	Keys      []string // must not be modified; may contain personal data
	Shared    []byte   // for a SpanGet that waits for another Get's load or fetch, that Get's span, sampled or not; otherwise nil
}

// The operations of a [Span].
const (
	SpanGet   = "get"   // a Get or GetMany waits after a miss in this process's memory
	SpanFetch = "fetch" // this process asks a peer for values
	SpanServe = "serve" // this process answers a peer
	SpanLoad  = "load"  // the loader runs; its context contains the span
)

// MaxTrace is the size in bytes of the largest span that [Tracer].Inject may return.
const MaxTrace = 256

// An engineTracer is a Tracer as the engine of one cache calls it. That is often on a goroutine of the library, where a
// panic would end the process. So a call that panics has the results of a Tracer that does nothing.
type engineTracer struct {
	tracer     Tracer
	cache      string
	logger     *slog.Logger
	panicLines clock.Limiter
}

func (t *engineTracer) Start(ctx context.Context, s engine.Span) (traced context.Context, end func(error)) {
	traced = ctx
	end = func(error) {}
	defer t.logPanic()
	traced, endSpan := t.tracer.Start(ctx, Span(s))
	return traced, func(err error) {
		defer t.logPanic()
		endSpan(err)
	}
}

func (t *engineTracer) Inject(ctx context.Context) []byte {
	defer t.logPanic()
	return t.tracer.Inject(ctx)
}

func (t *engineTracer) Extract(ctx context.Context, span []byte) (traced context.Context) {
	traced = ctx
	defer t.logPanic()
	return t.tracer.Extract(ctx, span)
}

// logPanic recovers from a panic, and logs it once a minute at most. It has to be deferred.
func (t *engineTracer) logPanic() {
	if v := recover(); v != nil && t.panicLines.Allow() {
		t.logger.Error("peercache: Tracer panicked", "cache", t.cache, "panic", fmt.Sprint(v), "stack", string(debug.Stack()))
	}
}
