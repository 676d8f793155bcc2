package blob_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/peercache/peercache/blob"
)

// A sink is a client that keeps nothing.
type sink struct{ header http.Header }

func (s sink) Header() http.Header       { return s.header }
func (sink) WriteHeader(int)             {}
func (sink) Write(p []byte) (int, error) { return len(p), nil }

func BenchmarkHandlerWithWarmSmallFile(b *testing.B) {
	handler := blob.New("files", described{Size: 10 << 10, Version: `"1"`, ModTime: lastYear, ContentType: "a/b"}, nil).Handler()
	r := httptest.NewRequestWithContext(b.Context(), http.MethodGet, "/f", nil)
	for b.Loop() {
		handler.ServeHTTP(sink{make(http.Header)}, r)
	}
}
