package blob_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/peercache/peercache/blob"
)

// A pool of the source's own would hold connections that the program can neither limit nor close.
func TestClientWithoutTransportUsesDefaultTransportItself(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	original := http.DefaultTransport // so the test must not be parallel
	defer func() { http.DefaultTransport = original }()
	for name, client := range map[string]*http.Client{"no client": nil, "no Transport": {}} {
		src, err := blob.HTTP(server.URL, client)
		must(t, err)
		for _, when := range []string{"before", "after"} {
			used := false
			transport := original.(*http.Transport).Clone()
			transport.RegisterProtocol("http", web(func(http.ResponseWriter, *http.Request) { used = true })) // a copy lacks it
			http.DefaultTransport = transport
			_, _ = src.Stat(t.Context(), "f") // only its way matters
			if !used {
				t.Errorf("%s: a DefaultTransport that is set %s the first request is not used", name, when)
			}
		}
	}
}
