package consul_test

import (
	"context"
	"errors"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/peercache/peercache"

	"github.com/peercache/peercache/discovery/consul"
)

// A process that uses the Consul agent of its machine, and serves its peers at
// port 7947.
func Example() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, "http://:7947", []byte(os.Getenv("PEERCACHE_SECRET")), api.DefaultConfig()); err != nil {
		log.Print(err)
	}
}

func run(ctx context.Context, url string, secret []byte, config *api.Config) error {
	client, err := api.NewClient(config)
	if err != nil {
		return err
	}
	node, err := peercache.NewNode(url, &peercache.NodeOptions{Serve: true, Secret: secret})
	if err != nil {
		return err
	}
	users := peercache.New("users", peercache.TTL(time.Minute, loadUser), &peercache.Options{Node: node})
	go func() {
		select {
		case <-node.Ready(): // until the node is ready, Remove reaches no peers
			work(ctx, users)
		case <-ctx.Done():
		}
	}()

	err = consul.Follow(ctx, node, client, &consul.Options{Service: "shop-cache"}) // until ctx ends
	leaveCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 15*time.Second)
	defer cancel()
	return errors.Join(err, node.Leave(leaveCtx))
}

func loadUser(_ context.Context, id string) (string, error) { return "user " + id, nil }

// work stands for the rest of the service.
func work(ctx context.Context, users *peercache.Cache[string]) {
	if _, err := users.Get(ctx, "42"); err != nil {
		log.Print(err)
	}
}
