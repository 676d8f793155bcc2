package consul_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/peercache/peercache"
)

// Processes that can gossip need Consul only to find each other when they start. They use Consul's client directly,
// and do not call Follow.
func Example_seeds() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	client, err := api.NewClient(api.DefaultConfig())
	if err != nil {
		log.Print(err)
		return
	}
	gossip := net.JoinHostPort(os.Getenv("POD_IP"), "7946") // where the other processes can reach this one
	node, err := peercache.NewNode("http://:7947", &peercache.NodeOptions{
		Serve:  true,
		Secret: []byte(os.Getenv("PEERCACHE_SECRET")),
		Gossip: gossip,
	})
	if err != nil {
		log.Print(err)
		return
	}
	// Create the caches here, and serve requests once node.Ready() is closed.
	if err := runWithSeeds(ctx, node, client, gossip); err != nil {
		log.Print(err)
	}
}

// runWithSeeds is node.Run with seeds from Consul. gossip is the node's gossip address, as host:port.
// If Consul is down at the start, it returns an error: a process without seeds would stay alone.
//
// A process that finds no other seeds, for example just after Consul has lost its data, runs alone
// until a later process contacts both it and the others.
func runWithSeeds(ctx context.Context, node *peercache.Node, client *api.Client, gossip string) error {
	const service = "shop-cache-seeds"
	id := service + "-" + gossip
	call := func(request func(*api.QueryOptions) error) error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		return request((&api.QueryOptions{RequireConsistent: true}).WithContext(ctx))
	}
	register := func(q *api.QueryOptions) error {
		if client.Agent().UpdateTTLOpts(id, "", api.HealthPassing, q) == nil {
			return nil // Consul still has the instance
		}
		return client.Agent().ServiceRegisterOpts(&api.AgentServiceRegistration{
			ID: id, Name: service, Meta: map[string]string{"gossip": gossip},
			Check: &api.AgentServiceCheck{CheckID: id, TTL: "10s", DeregisterCriticalServiceAfter: "1m"},
		}, api.ServiceRegisterOpts{}.WithContext(q.Context()))
	}
	var seeds []string
	list := func(q *api.QueryOptions) error {
		instances, _, err := client.Catalog().Service(service, "", q)
		for _, instance := range instances {
			seeds = append(seeds, instance.ServiceMeta["gossip"])
		}
		return err
	}

	// Register first, and then list: of two processes that start together, at least one finds the other.
	if err := call(register); err != nil {
		return fmt.Errorf("register with Consul: %w", err)
	}
	defer func() { // if this fails, the instance expires
		_ = call(func(q *api.QueryOptions) error { return client.Agent().ServiceDeregisterOpts(id, q) })
	}()
	if err := call(list); err != nil {
		return fmt.Errorf("list the seeds: %w", err)
	}
	if !slices.Contains(seeds, gossip) {
		return errors.New("the catalog lacks this process: check the token's rules and the agent's log")
	}

	left := make(chan error)
	go func() { left <- node.Run(ctx, seeds...) }() // until ctx ends
	for {
		select {
		case err := <-left:
			return err
		case <-time.After(3 * time.Second):
			if err := call(register); err != nil {
				log.Print("new processes may not find this one: ", err)
			}
		}
	}
}
