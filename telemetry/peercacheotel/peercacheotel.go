// Package peercacheotel connects peercache to OpenTelemetry. [Metrics] exports the statistics of a node, and
// [NewTracer] traces Gets across the processes of a cluster:
//
//	node, err := peercache.NewNode(url, &peercache.NodeOptions{
//		Tracer: peercacheotel.NewTracer(otel.GetTracerProvider(), nil),
//	})
package peercacheotel

import (
	"context"
	"net/url"
	"strconv"
	"strings"

	"github.com/peercache/peercache"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"
)

// Options configures a tracer. Nil and the zero value mean the defaults.
type Options struct {
	// Keys adds the first ten keys to each span, and also the texts of errors, which often quote a key. Default false,
	// because keys may contain personal data: a span that fails then has only the type of its error.
	Keys bool
}

// maxKeys bounds how many keys a span has.
const maxKeys = 10

// NewTracer returns a tracer for [peercache.NodeOptions]. All processes of a cluster should have a tracer, or their
// spans are missing from the trace. The decision not to sample a request reaches the loader too, in any process.
//
// A span that fails has the attribute error.type. Its value depends on what the error is or wraps:
//
//   - a panic of the loader: "*peercache.PanicError"
//   - ErrOverloaded or ErrClosed: "peercache.ErrOverloaded" or "peercache.ErrClosed"
//   - the end of a context, or LoadTimeout: "context.DeadlineExceeded" or "context.Canceled"
//   - another error of a peer's loader: "*peercache.PeerError". The span of the load has the cause.
//   - any other error: the result of its method ErrorType() string, or its type without the wrappers of [fmt.Errorf]
//     and [errors.Join]
func NewTracer(provider trace.TracerProvider, opts *Options) peercache.Tracer {
	t := &tracer{tracer: provider.Tracer("github.com/peercache/peercache")}
	if opts != nil {
		t.keys = opts.Keys
	}
	return t
}

type tracer struct {
	tracer trace.Tracer
	keys   bool
}

// spans has the name and the kind of each operation.
var spans = map[string]struct {
	name string
	kind trace.SpanKind
}{
	peercache.SpanGet:   {"cache.get", trace.SpanKindInternal},
	peercache.SpanFetch: {"peercache.fetch", trace.SpanKindClient},
	peercache.SpanServe: {"peercache.serve", trace.SpanKindServer},
	peercache.SpanLoad:  {"peercache.load", trace.SpanKindInternal},
}

// Start implements [peercache.Tracer].
func (t *tracer) Start(ctx context.Context, s peercache.Span) (context.Context, func(error)) {
	is, known := spans[s.Operation]
	if !known {
		is.name = "peercache." + s.Operation
	}
	attributes := []attribute.KeyValue{attribute.String("peercache.cache", s.Cache), attribute.Int("peercache.keys", len(s.Keys))}
	if s.Operation == peercache.SpanGet {
		attributes = append(attributes, attribute.Bool("cache.hit", false))
	}
	if t.keys {
		attributes = append(attributes, attribute.StringSlice("cache.key", s.Keys[:min(len(s.Keys), maxKeys)]))
	}
	attributes = append(attributes, addressOf(s.Peer)...)
	options := []trace.SpanStartOption{trace.WithSpanKind(is.kind), trace.WithAttributes(attributes...)}
	if shared := trace.SpanContextFromContext(t.Extract(context.Background(), s.Shared)); shared.IsSampled() {
		options = append(options, trace.WithLinks(trace.Link{SpanContext: shared}))
	}
	ctx, span := t.tracer.Start(ctx, is.name, options...)
	return ctx, func(err error) {
		if err != nil {
			text := ""
			if t.keys {
				text = err.Error()
			}
			span.SetStatus(codes.Error, text)
			span.SetAttributes(errorType(err))
		}
		span.End()
	}
}

// addressOf returns where a peer is.
func addressOf(peer string) []attribute.KeyValue {
	u, err := url.Parse(peer)
	if err != nil || u.Host == "" {
		return nil
	}
	attributes := []attribute.KeyValue{attribute.String("server.address", u.Hostname())}
	if port, err := strconv.Atoi(u.Port()); err == nil {
		attributes = append(attributes, attribute.Int("server.port", port))
	}
	return attributes
}

// A span travels as the two headers of W3C Trace Context, one a line. The state is left out if it is too
// long.
var (
	propagator propagation.TraceContext
	headers    = []string{"traceparent", "tracestate"}
)

// Inject implements [peercache.Tracer]. It also passes on a span that is not sampled, or each query of the owner's
// loader would begin a trace.
func (t *tracer) Inject(ctx context.Context) []byte {
	if !trace.SpanContextFromContext(ctx).IsValid() {
		return nil
	}
	carrier := make(propagation.MapCarrier)
	propagator.Inject(ctx, carrier)
	parent, state := carrier[headers[0]], carrier[headers[1]]
	if len(parent)+1+len(state) > peercache.MaxTrace {
		state = ""
	}
	return []byte(parent + "\n" + state)
}

// Extract implements [peercache.Tracer].
func (t *tracer) Extract(ctx context.Context, span []byte) context.Context {
	parent, state, _ := strings.Cut(string(span), "\n")
	return propagator.Extract(ctx, propagation.MapCarrier{headers[0]: parent, headers[1]: state})
}
