// Package policy carries the headers by which an origin restricts browsers from the sources of blob and blob/s3 to the cache.
//
// They go through the context of the call, because blob.Info has no fields for them. So they also pass a user's Source that
// wraps one of ours, where a further method of the source would be hidden.
package policy

import (
	"context"
	"net/http"
	"strings"
	"sync/atomic"
)

// The names of the headers, in their canonical form.
const (
	ContentSecurityPolicy = "Content-Security-Policy"
	ContentTypeOptions    = "X-Content-Type-Options"
)

// Headers has the values of those headers, or empty strings. It is a part of what peers exchange.
type Headers struct {
	ContentSecurityPolicy string
	ContentTypeOptions    string
}

type contextKey struct{}

// Collect returns a context for a call of a source, and a function that returns what the source has reported last.
func Collect(ctx context.Context) (_ context.Context, reported func() Headers) {
	last := new(atomic.Pointer[Headers])
	last.Store(new(Headers))
	return context.WithValue(ctx, contextKey{}, last), func() Headers { return *last.Load() }
}

// Report tells the caller of Collect, if there is one, of the response that describes a file.
func Report(ctx context.Context, header http.Header) {
	if last, ok := ctx.Value(contextKey{}).(*atomic.Pointer[Headers]); ok {
		last.Store(&Headers{
			ContentSecurityPolicy: strings.Join(header.Values(ContentSecurityPolicy), ", "),
			ContentTypeOptions:    strings.Join(header.Values(ContentTypeOptions), ", "),
		})
	}
}
