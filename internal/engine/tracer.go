package engine

import (
	"context"
	"iter"
	"slices"

	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// A Tracer is a peercache.Tracer, which documents it.
type Tracer interface {
	Start(ctx context.Context, s Span) (context.Context, func(err error))
	Inject(ctx context.Context) []byte
	Extract(ctx context.Context, span []byte) context.Context
}

// A Span has the fields of a peercache.Span, so that one converts to the other.
type Span struct {
	Operation string
	Cache     string
	Peer      string
	Keys      []string
	Shared    []byte
}

// The operations of a Span, and the most bytes with which it travels. Package peercache exports them.
const (
	SpanGet   = "get"
	SpanFetch = "fetch"
	SpanServe = "serve"
	SpanLoad  = "load"

	MaxTrace = wire.MaxTrace
)

// A panickedError is the error of the span of a loader that panicked.
type panickedError struct{}

func (panickedError) Error() string { return "peercache: loader panicked" }

// ErrorType is read by OpenTelemetry. It names the error that the callers get.
func (panickedError) ErrorType() string { return "*peercache.PanicError" }

// An untracedKey marks the context of a request that has no span. Its loads get none either: each
// would be a trace of its own, however few Gets are sampled.
type untracedKey struct{}

// A tracer makes the spans of one cache. Its methods call the user's code.
type tracer struct {
	Tracer
	cache string
}

// newTracer returns nil if nothing is traced.
func newTracer(cfg *Config) *tracer {
	if cfg.Tracer == nil {
		return nil
	}
	return &tracer{cfg.Tracer, cfg.Name}
}

// Start is that of the user's Tracer, which sees only the beginnings of long keys.
func (t *tracer) Start(ctx context.Context, s Span) (context.Context, func(error)) {
	if slices.ContainsFunc(s.Keys, func(key string) bool { return len(key) > wire.MaxKey }) {
		s.Keys = slices.Clone(s.Keys) // the loader may get the same slice
		for i, key := range s.Keys {
			s.Keys[i] = wire.Shorten(key)
		}
	}
	return t.Tracer.Start(ctx, s)
}

// startGet begins the span of a Get that waits for calls: those that it has started, and those of others that it has joined.
func (t *tracer) startGet(ctx context.Context, started, joined []*store.Call) (context.Context, func(error)) {
	s := Span{Operation: SpanGet, Cache: t.cache}
	for _, c := range slices.Concat(started, joined) {
		s.Keys = append(s.Keys, c.Key()) // not the caller's string: a span outlives the Get
	}
	for _, c := range joined {
		if s.Shared == nil {
			s.Shared = c.Trace()
		}
	}
	slices.Sort(s.Keys)
	ctx, end := t.Start(ctx, s)
	if trace := t.Inject(ctx); trace != nil {
		for _, c := range started {
			c.SetTrace(trace)
		}
	}
	return ctx, end
}

// startFetch begins the span of a query to a peer, and adds it to the query.
func (t *tracer) startFetch(peer string, q *transport.Query) (end func(error)) {
	ctx, end := t.Start(q.Context, Span{Operation: SpanFetch, Cache: t.cache, Peer: peer, Keys: slices.Clone(q.Keys)})
	if trace := t.Inject(ctx); len(trace) > 0 {
		q.Extra().Trace = trace
	}
	return end
}

// startServe begins the span of a peer's request, if the peer has sent one. Otherwise, or if t is nil, end is nil.
func (t *tracer) startServe(q *transport.Get) (_ context.Context, end func(error)) {
	if t == nil {
		return context.Background(), nil
	}
	if len(q.Trace) == 0 || len(q.Trace) > MaxTrace {
		return untraced(), nil
	}
	keys := make([]string, len(q.Keys))
	for i, key := range q.Keys {
		keys[i] = string(key)
	}
	return t.Start(t.Extract(context.Background(), q.Trace), Span{Operation: SpanServe, Cache: t.cache, Keys: keys})
}

// startLoad begins the span of a call of the loader. end takes its results, nil if it has panicked.
func (t *tracer) startLoad(ctx context.Context, keys []string) (_ context.Context, end func([]store.Result)) {
	if ctx.Value(untracedKey{}) != nil {
		return ctx, func([]store.Result) {}
	}
	ctx, endSpan := t.Start(ctx, Span{Operation: SpanLoad, Cache: t.cache, Keys: keys})
	return ctx, func(results []store.Result) {
		if results == nil {
			endSpan(panickedError{})
			return
		}
		endSpan(firstFailure(slices.Values(results)))
	}
}

// only returns a context that has the span of ctx, and none of its other values. t may be nil.
func (t *tracer) only(ctx context.Context) context.Context {
	if t == nil {
		return context.Background()
	}
	if span := t.Inject(ctx); len(span) > 0 {
		return t.Extract(context.Background(), span)
	}
	return untraced()
}

func untraced() context.Context { return context.WithValue(context.Background(), untracedKey{}, true) }

// firstFailure returns the failure of one of the results, nil if none has failed.
func firstFailure(results iter.Seq[store.Result]) error {
	for r := range results {
		if err := r.Failure(); err != nil {
			return err
		}
	}
	return nil
}
