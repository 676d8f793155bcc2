package etcd_test

import (
	"context"
	"errors"
	"testing"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/discovery/internal/registrytest"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/peercache/peercache/discovery/etcd"
)

var trial = registrytest.Trial{
	Follow: func(ctx context.Context, node *peercache.Node, registry string) error {
		client, err := clientv3.NewFromURL(registry)
		if err != nil {
			return err
		}
		defer client.Close()
		err = etcd.Follow(ctx, node, client, nil)
		return errors.Join(err, node.Leave(context.WithoutCancel(ctx)))
	},
	Seeds: func(ctx context.Context, node *peercache.Node, registry, gossip string) error {
		client, err := clientv3.NewFromURL(registry)
		if err != nil {
			return err
		}
		defer client.Close()
		return runWithSeeds(ctx, node, client, gossip)
	},
}

// The server keeps its data through its outage.
func TestDeploysServeNoOldValueAndFailNoWrite(t *testing.T) {
	trial.Run(t, func(t *testing.T) registrytest.Registry {
		s := newServer(t)
		return registrytest.Registry{Addr: s.endpoint, Kill: s.stop, Start: func() { s.start(t) }}
	})
}
