package consul_test

import (
	"context"
	"testing"

	"github.com/peercache/peercache/discovery/internal/registrytest"
)

// This file tests what the trial does not show of the example with seeds.

func TestSeedsExampleStaysRegisteredUntilItHasLeft(t *testing.T) {
	t.Parallel()
	const service = "shop-cache-seeds"
	s := shared(t)
	client := s.client(t)
	node, gossip := registrytest.Gossiping(t)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	done := make(chan error, 1)
	go func() { done <- runWithSeeds(ctx, node, client, gossip) }()
	registrytest.Eventually(t, "the node gossips", func() bool { return node.GossipAddr() != "" })

	// Consul loses the instance, and gets it back.
	must(t, client.Agent().ServiceDeregister(awaitInstance(t, s, service).Service.ID))
	if got := awaitInstance(t, s, service).Service.Meta["gossip"]; got != gossip {
		t.Errorf("the registered address is %q, want %q", got, gossip)
	}

	stop()
	must(t, <-done)
	registrytest.Eventually(t, "no instance remains", func() bool { return len(s.instances(t, service)) == 0 })
}

func TestSeedsExampleDoesNotStartAlone(t *testing.T) {
	t.Parallel()
	s := shared(t)
	client, line := s.connect(t, "")
	line.cut.Store(true)
	node, gossip := registrytest.Gossiping(t)
	if err := runWithSeeds(ended(), node, client, gossip); err == nil {
		t.Error("runWithSeeds() = nil while Consul is down, want an error")
	}
}
