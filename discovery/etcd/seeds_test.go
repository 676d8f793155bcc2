package etcd_test

import (
	"context"
	"path"
	"sync/atomic"
	"testing"

	"github.com/peercache/peercache/discovery/internal/registrytest"
	"github.com/peercache/peercache/internal/testtier"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
)

// This file tests what the trial does not show of the example with seeds.

func TestSeedsExampleStaysRegisteredUntilItHasLeft(t *testing.T) {
	t.Parallel()
	client := shared(t).client(t)
	entries := func() []*mvccpb.KeyValue {
		list, err := client.Get(t.Context(), "/shop/seeds/", clientv3.WithPrefix())
		must(t, err)
		return list.Kvs
	}
	node, gossip := registrytest.Gossiping(t)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	done := make(chan error, 1)
	go func() { done <- runWithSeeds(ctx, node, client, gossip) }()
	eventually(t, "the node gossips", func() bool { return node.GossipAddr() != "" })

	// The entry ends with its lease, and comes back.
	_, err := client.Revoke(t.Context(), clientv3.LeaseID(entries()[0].Lease))
	must(t, err)
	eventually(t, "the node has registered again", func() bool { return len(entries()) == 1 })

	// A second process with the same address fails, and leaves the entry of the first process alone.
	if err := runWithSeeds(ctx, node, client, gossip); err == nil {
		t.Error("a second runWithSeeds() = nil, want an error")
	}
	if got := entries(); len(got) != 1 || string(got[0].Value) != gossip {
		t.Errorf("the entries are %v, want one with %q", got, gossip)
	}

	stop()
	must(t, <-done)
	eventually(t, "no entry remains", func() bool { return len(entries()) == 0 })
}

// Each login makes etcd hash the password. The long form outlasts the TTL of the entry.
func TestSeedsExampleRarelyLogsIn(t *testing.T) {
	t.Parallel()
	const prefix = "/shop/seeds/"
	s := newServerWithUsers(t)
	_, err := s.clientOf(t, "root").RoleGrantPermission(t.Context(), "writer",
		prefix, clientv3.GetPrefixRangeEnd(prefix), clientv3.PermissionType(clientv3.PermReadWrite))
	must(t, err)
	var calls callCounter
	client := connect(t, clientv3.Config{
		Endpoints: []string{s.endpoint}, Username: "writer", Password: "writer",
		DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(calls.count)},
	})
	node, gossip := registrytest.Gossiping(t)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	done := make(chan error, 1)
	go func() { done <- runWithSeeds(ctx, node, client, gossip) }()
	eventually(t, "the node gossips", func() bool { return node.GossipAddr() != "" })

	calls.logins.Store(0)
	n := testtier.FullOr[int32](25, 1)
	for range n {
		before := calls.all.Load()
		eventually(t, "the process calls etcd again", func() bool { return calls.all.Load() > before })
	}
	stop()
	must(t, <-done)
	if got := calls.logins.Load(); got > n/5 {
		t.Errorf("%d of %d calls were logins, want at most %d", got, n, n/5)
	}
	if got := calls.grants.Load(); got != 1 {
		t.Errorf("the process has asked for %d leases, want 1", got)
	}
}

// A callCounter counts the calls of a client, except for streams.
type callCounter struct{ all, logins, grants atomic.Int32 }

func (c *callCounter) count(ctx context.Context, method string, req, reply any,
	conn *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	c.all.Add(1)
	switch path.Base(method) {
	case "Authenticate":
		c.logins.Add(1)
	case "LeaseGrant":
		c.grants.Add(1)
	}
	return invoke(ctx, method, req, reply, conn, opts...)
}

func TestSeedsExampleDoesNotStartAlone(t *testing.T) {
	t.Parallel()
	s := newServer(t)
	s.stop()
	node, gossip := registrytest.Gossiping(t)
	ctx, stop := context.WithCancel(t.Context())
	stop() // so that Run would return nil at once
	if err := runWithSeeds(ctx, node, s.client(t), gossip); err == nil {
		t.Error("runWithSeeds() = nil while etcd is down, want an error")
	}
}
