package membership_test

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/internal/clustertest"
)

func TestJoinDoesNotUndoLeave(t *testing.T) {
	t.Parallel()
	first := clustertest.NewJoined(t, clustertest.ValueOf)
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", clustertest.Anywhere)
	if err != nil {
		t.Fatal(err)
	}
	n, err := peercache.NewNode("http://"+l.Addr().String(), &peercache.NodeOptions{Cluster: first.Cluster(), Gossip: clustertest.Anywhere, Logger: clustertest.DiscardLogger()})
	if err != nil {
		t.Fatal(err)
	}
	dialed, left := make(chan struct{}), make(chan struct{})
	var again atomic.Bool
	_, handler := n.Handler()
	server := &http.Server{ReadHeaderTimeout: time.Second, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !again.Swap(true) { // the first request comes from the peer that dials back
			close(dialed)
			<-left
		}
		handler.ServeHTTP(w, r)
	})}
	go func() { _ = server.Serve(l) }()
	defer server.Close()
	joined := make(chan error, 1)
	go func() { joined <- n.Join(t.Context(), first.GossipAddr()) }()
	<-dialed
	clustertest.Eventually(t, "the node knows its peer", func() bool {
		return slices.ContainsFunc(n.Peers(), func(p peercache.Peer) bool { return p.URL == first.Self().URL })
	})
	leaving := make(chan error, 1)
	go func() { leaving <- n.Leave(t.Context()) }()
	clustertest.Eventually(t, "Leave has begun", func() bool {
		err := n.Join(t.Context())
		return err != nil && strings.Contains(err.Error(), "has left")
	})
	early := clustertest.IsReady(n)
	close(left)
	joinErr, leaveErr := <-joined, <-leaving
	if early {
		t.Skip("the machine is too slow: after a second the node entered the ring unchecked, before it could leave")
	}
	if joinErr == nil {
		t.Error("Join returned nil after Leave had begun")
	}
	if leaveErr != nil {
		t.Errorf("Leave: %v", leaveErr)
	}
	if clustertest.IsReady(n) {
		t.Error("the node became active after Leave had begun")
	}
}

// Peers know a node some tens of milliseconds before it is in their ring. If it leaves in
// this time without telling them, they take it for dead.
func TestLeaveDuringJoinTellsOthers(t *testing.T) {
	t.Parallel()
	a := clustertest.NewJoined(t, clustertest.ValueOf)
	l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", clustertest.Anywhere)
	if err != nil {
		t.Fatal(err)
	}
	n, err := peercache.NewNode("http://"+l.Addr().String(), &peercache.NodeOptions{Cluster: a.Cluster(), Gossip: clustertest.Anywhere, Logger: clustertest.DiscardLogger()})
	if err != nil {
		t.Fatal(err)
	}
	took := make(chan time.Duration, 1)
	var again atomic.Bool
	server := &http.Server{ReadHeaderTimeout: time.Second, Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		if again.Swap(true) {
			return
		}
		go func() { // a knows this node now, and dials it back
			start := time.Now()
			if err := n.Leave(t.Context()); err != nil {
				t.Errorf("Leave: %v", err)
			}
			took <- time.Since(start)
		}()
	})}
	go func() { _ = server.Serve(l) }()
	defer server.Close()
	err = n.Join(t.Context(), a.GossipAddr())
	if !again.Load() {
		_ = n.Leave(t.Context())
		t.Skip("the machine is too slow: after a second the node entered the ring unchecked, before it could leave")
	}
	if err == nil {
		t.Error("Join returned nil after Leave had begun")
	}
	if d := <-took; d > 4*time.Second {
		t.Errorf("Leave took %v, want at most a moment", d)
	}
	wait := 3500 * time.Millisecond // a death would be noticed by then
	if *clustertest.Full {
		wait = 5 * time.Second
	}
	<-time.After(wait)
	if lost := a.Stats().FailedPeers; lost != 0 {
		t.Errorf("the other node counts %d failed members, want none", lost)
	}
}

func TestLeaveDuringJoinLogsNoWarning(t *testing.T) {
	var log clustertest.Warnings
	dialling := make(chan struct{}, 10)
	n, err := peercache.NewNode("http://127.0.0.1:8080", &peercache.NodeOptions{Gossip: clustertest.Anywhere, Logger: slog.New(&log), Network: &peercache.Network{
		Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
			dialling <- struct{}{}
			<-ctx.Done()
			return nil, ctx.Err()
		},
		Listen: func(network, addr string) (net.Listener, error) {
			return new(net.ListenConfig).Listen(t.Context(), network, addr)
		},
		ListenPacket: func(network, addr string) (net.PacketConn, error) {
			return new(net.ListenConfig).ListenPacket(t.Context(), network, addr)
		},
	}})
	if err != nil {
		t.Fatal(err)
	}
	joined := make(chan error, 1)
	go func() { joined <- n.Join(t.Context(), "127.0.0.2") }()
	<-dialling
	if err := n.Leave(t.Context()); err != nil {
		t.Errorf("Leave: %v", err)
	}
	if err := <-joined; err == nil {
		t.Error("Join returned nil after Leave had begun")
	}
	if len(log.Lines()) != 0 {
		t.Errorf("a node that has left logged warnings: %q", log.Lines())
	}
}
