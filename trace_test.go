package peercache_test

import (
	"testing"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/internal/engine"
)

// trace.go spells out these values, so that the documentation shows them. The engine is what uses them.
func TestTraceConstantsMatchTheEngine(t *testing.T) {
	for _, c := range []struct {
		name      string
		got, want any
	}{
		{"SpanGet", peercache.SpanGet, engine.SpanGet},
		{"SpanFetch", peercache.SpanFetch, engine.SpanFetch},
		{"SpanServe", peercache.SpanServe, engine.SpanServe},
		{"SpanLoad", peercache.SpanLoad, engine.SpanLoad},
		{"MaxTrace", peercache.MaxTrace, engine.MaxTrace},
	} {
		if c.got != c.want {
			t.Errorf("%s = %v, want %v as in the engine", c.name, c.got, c.want)
		}
	}
}
