package peercache

import (
	"context"

	"github.com/peercache/peercache/internal/engine"
)

// A Tracer follows the Gets that memory does not answer, through this process and others. Module
// telemetry/peercacheotel has one for OpenTelemetry. The node calls its methods on any goroutine, several
// at a time. They must not use the cache.
type Tracer interface {
	// Start begins a span. It belongs to the span that ctx has, and the returned context has the new
	// one. The returned function ends it, with the error if there was one.
	Start(ctx context.Context, s Span) (context.Context, func(err error))

	// Inject returns the span that ctx has, as it travels to a peer, in MaxTrace bytes at most. It returns nil
	// if the span is not recorded: then the peer records none either.
	Inject(ctx context.Context) []byte

	// Extract returns a context with a peer's span. A peer may send anything.
	Extract(ctx context.Context, span []byte) context.Context
}

// A Span is a part of the way of a Get.
type Span struct {
	Operation string   // one of the constants below
	Cache     string   // its name
	Peer      string   // of a Fetch: the URL of the node that is asked
	Keys      []string // not to be changed; they may be personal data
	Shared    []byte   // of a Get that waits for the loads or fetches of another one: that one's span, or nil
}

// The operations of a [Span].
const (
	SpanGet   = engine.SpanGet   // a Get or GetMany waits, because memory did not answer
	SpanFetch = engine.SpanFetch // this node asks a peer for values
	SpanServe = engine.SpanServe // this node answers a peer
	SpanLoad  = engine.SpanLoad  // the loader runs; its context has the span
)

// MaxTrace is how many bytes a span may have that travels to a peer: 256.
const MaxTrace = engine.MaxTrace

// An engineTracer is a Tracer as the engine calls it.
type engineTracer struct{ Tracer }

func (t engineTracer) Start(ctx context.Context, s engine.Span) (context.Context, func(error)) {
	return t.Tracer.Start(ctx, Span(s))
}
