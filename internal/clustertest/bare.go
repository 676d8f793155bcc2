package clustertest

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/internal/wire"
)

// BareNodes are nodes without gossip and sockets: each request to a peer is a call of its
// handler by plain HTTP, since there is no connection to upgrade. They serve tests that
// count requests, and rings that a cluster would never form by itself.
type BareNodes struct {
	Nodes    []*peercache.Node
	Handlers map[string]http.Handler // by host:port; change it with Serve once there are requests
	Requests atomic.Int32            // requests that a caller caused
	Upgrades atomic.Int32            // upgrades asked for; all are refused
	Broken   atomic.Bool             // requests fail

	t  *testing.T
	mu sync.Mutex // guards Handlers
}

// NewBareNodes returns n nodes that do not know each other. The i-th is in the i-th of
// these clusters, or in the default one if there are fewer.
func NewBareNodes(t *testing.T, n int, clusters ...string) *BareNodes {
	t.Helper()
	b := &BareNodes{t: t, Handlers: make(map[string]http.Handler)}
	for i := range n {
		opts := &peercache.NodeOptions{Transport: b, Logger: DiscardLogger(), Insecure: true}
		if i < len(clusters) {
			opts.Cluster = clusters[i]
		}
		node, err := peercache.NewNode(fmt.Sprint("http://127.0.0.1:", 8001+i), opts)
		if err != nil {
			t.Fatal(err)
		}
		b.Serve(node)
		b.Nodes = append(b.Nodes, node)
		LeaveAtEnd(t, node)
	}
	return b
}

// Serve makes a node answer at its URL, in the place of any other.
func (b *BareNodes) Serve(node *peercache.Node) {
	mux := http.NewServeMux()
	mux.Handle(node.Handler())
	b.mu.Lock()
	defer b.mu.Unlock()
	b.Handlers[strings.TrimPrefix(node.Self().URL, "http://")] = mux
}

// SetPeers tells every node of all.
func (b *BareNodes) SetPeers() {
	b.t.Helper()
	var peers []peercache.Peer
	for _, n := range b.Nodes {
		peers = append(peers, n.Self())
	}
	for _, n := range b.Nodes {
		if err := n.SetPeers(peers...); err != nil {
			b.t.Fatal(err)
		}
	}
}

// RoundTrip implements http.RoundTripper.
func (b *BareNodes) RoundTrip(r *http.Request) (*http.Response, error) {
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	if r.Header.Get("Upgrade") != "" {
		b.Upgrades.Add(1)
		return &http.Response{Status: "501 Not Implemented", StatusCode: http.StatusNotImplemented, Body: http.NoBody}, nil
	}
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, err
	}
	if !background(b.t, body) {
		b.Requests.Add(1)
	}
	if b.Broken.Load() {
		return nil, syscall.ECONNRESET
	}
	w := httptest.NewRecorder()
	in := r.Clone(r.Context())
	in.Host = r.URL.Host
	in.Body = io.NopCloser(bytes.NewReader(body))
	b.mu.Lock()
	handler := b.Handlers[r.URL.Host]
	b.mu.Unlock()
	handler.ServeHTTP(w, in)
	return w.Result(), nil
}

// background reports whether a node sends this body by itself: to sync, to move entries, or to
// find out who answers.
func background(t *testing.T, body []byte) bool {
	t.Helper()
	frame, err := wire.NewReader(bytes.NewReader(body)).Next()
	if err != nil {
		t.Error(err)
		return false
	}
	var req wire.Request
	if err := wire.Unmarshal(frame, &req); err != nil {
		t.Error(err)
	}
	return req.GetSync() != nil || req.GetPeek() != nil || req.GetPush() != nil || req.GetProbe() != nil
}

// BareCaches returns a cache on each node.
func BareCaches[V any](b *BareNodes, name string, load peercache.Loader[V], opts *peercache.Options) []*peercache.Cache[V] {
	var caches []*peercache.Cache[V]
	for _, n := range b.Nodes {
		var o peercache.Options
		if opts != nil {
			o = *opts
		}
		o.Node = n
		caches = append(caches, peercache.New(name, load, &o))
	}
	return caches
}
