package blob_test

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/peercache/peercache/blob"
	"github.com/peercache/peercache/internal/testtier"
)

// replaceDefaultTransport sets http.DefaultTransport until the test ends. The test must not be parallel.
func replaceDefaultTransport(t *testing.T, transport http.RoundTripper) {
	t.Helper()
	original := http.DefaultTransport
	t.Cleanup(func() { http.DefaultTransport = original })
	http.DefaultTransport = transport
}

func TestBurstsOfLoadsKeepTheirConnections(t *testing.T) {
	testtier.Slow(t)
	const loads = 120 // more than http.DefaultTransport keeps for all hosts together
	for name, client := range map[string]*http.Client{"no client": nil, "no Transport": {Timeout: time.Minute}} {
		var arrived sync.WaitGroup
		server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			arrived.Done()
			arrived.Wait() // so that all requests of a burst overlap
			w.Header().Set("ETag", `"1"`)
			_, _ = io.WriteString(w, r.URL.Path)
		}))
		var opened atomic.Int64
		server.Config.ConnState = func(_ net.Conn, state http.ConnState) {
			if state == http.StateNew {
				opened.Add(1)
			}
		}
		server.Start()
		t.Cleanup(server.Close)
		src, err := blob.HTTP(server.URL, client)
		must(t, err)
		files := blob.New("files", src, &blob.Options{MaxLoads: loads})
		t.Cleanup(files.Close)
		for burst := range 2 {
			arrived.Add(loads)
			var wg sync.WaitGroup
			for i := range loads {
				wg.Go(func() {
					if _, err := files.Open(t.Context(), strconv.Itoa(burst*loads+i)); err != nil {
						t.Error(err)
					}
				})
			}
			wg.Wait()
		}
		// On a slow machine, net/http drops a connection whose write has not returned in time.
		if n := opened.Load(); n > loads*3/2 {
			t.Errorf("%s: two bursts of %d loads open %d connections, want those of the first to be used again", name, loads, n)
		}
	}
}

func TestSourceFollowsDefaultTransportOfProgram(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	src, err := blob.HTTP(server.URL, nil)
	must(t, err)
	var used atomic.Bool
	dialing := func() *http.Transport {
		return &http.Transport{ForceAttemptHTTP2: true, IdleConnTimeout: time.Minute, DialContext: func(ctx context.Context, network, addr string) (net.Conn, error) {
			used.Store(true)
			return new(net.Dialer).DialContext(ctx, network, addr)
		}}
	}
	for _, tt := range []struct {
		name      string
		transport http.RoundTripper
	}{
		{"set before the first request", dialing()},
		{"replaced later", dialing()},
		{"of another type", web(func(http.ResponseWriter, *http.Request) { used.Store(true) })},
	} {
		replaceDefaultTransport(t, tt.transport)
		_, _ = src.Stat(t.Context(), "f")
		if !used.Swap(false) {
			t.Errorf("a DefaultTransport that is %s is not used", tt.name)
		}
	}
}

// A copy of such a transport would offer HTTP/2 in the handshake, and then fail to read the answer.
func TestPlainDefaultTransportOfProgramIsNotCopied(t *testing.T) {
	for name, transport := range map[string]*http.Transport{
		"without ForceAttemptHTTP2": {IdleConnTimeout: time.Minute},
		"without IdleConnTimeout":   {ForceAttemptHTTP2: true},
	} {
		var used atomic.Bool
		transport.RegisterProtocol("http", web(func(http.ResponseWriter, *http.Request) { used.Store(true) })) // a copy lacks it
		replaceDefaultTransport(t, transport)
		server := httptest.NewServer(http.NotFoundHandler())
		t.Cleanup(server.Close)
		src, err := blob.HTTP(server.URL, nil)
		must(t, err)
		_, _ = src.Stat(t.Context(), "f")
		if !used.Load() {
			t.Errorf("a DefaultTransport %s is not used itself", name)
		}
	}
}
