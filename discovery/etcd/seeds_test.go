package etcd_test

import (
	"context"
	"testing"

	"github.com/peercache/peercache/discovery/internal/registrytest"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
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
