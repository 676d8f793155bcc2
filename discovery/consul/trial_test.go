package consul_test

import (
	"context"
	"errors"
	"testing"

	"github.com/hashicorp/consul/api"
	"github.com/peercache/peercache"
	"github.com/peercache/peercache/discovery/internal/registrytest"

	"github.com/peercache/peercache/discovery/consul"
)

var trial = registrytest.Trial{
	Follow: func(ctx context.Context, node *peercache.Node, registry string) error {
		client, err := api.NewClient(&api.Config{Address: registry})
		if err != nil {
			return err
		}
		err = consul.Follow(ctx, node, client, nil)
		return errors.Join(err, node.Leave(context.WithoutCancel(ctx)))
	},
	Seeds: func(ctx context.Context, node *peercache.Node, registry, gossip string) error {
		client, err := api.NewClient(&api.Config{Address: registry})
		if err != nil {
			return err
		}
		return runWithSeeds(ctx, node, client, gossip)
	},
}

// The agent keeps its state in memory, so it is empty after its outage.
func TestDeploysServeNoOldValueAndFailNoWrite(t *testing.T) {
	trial.Run(t, func(t *testing.T) registrytest.Registry {
		s := newServer(t, "-dev")
		return registrytest.Registry{
			Addr:  s.addr,
			Kill:  func() { s.process.Kill() },
			Start: func() { must(t, s.start()) },
		}
	})
}
