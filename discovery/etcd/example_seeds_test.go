package etcd_test

import (
	"context"
	"fmt"
	"log"
	"net"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/peercache/peercache"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Processes that can gossip need etcd only to find each other when they start. They use etcd's client directly, and
// do not call Follow.
func Example_seeds() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	client, err := clientv3.New(clientv3.Config{
		Endpoints:            []string{"http://etcd-0:2379", "http://etcd-1:2379", "http://etcd-2:2379"},
		DialTimeout:          5 * time.Second,
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 2 * time.Second,
	})
	if err != nil {
		log.Print(err)
		return
	}
	defer client.Close()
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

// runWithSeeds is node.Run with seeds from etcd. gossip is the node's gossip address, as host:port.
// If etcd is down at the start, it returns an error: a process without seeds would stay alone.
//
// While etcd is overloaded or down, running processes keep their peers. Only a process that starts
// at that time can fail or find no seeds. A process that finds no other seeds, for example just
// after etcd has lost its data, runs alone until a later process contacts both it and the others.
func runWithSeeds(ctx context.Context, node *peercache.Node, client *clientv3.Client, gossip string) error {
	const prefix = "/shop/seeds/"
	const ttl = 60 // seconds after which the entry of a killed process expires
	call := func(request func(context.Context) error) error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		return request(ctx)
	}
	var lease clientv3.LeaseID
	register := func(ctx context.Context) error {
		// Renew only after half the TTL: with a user name, each KeepAliveOnce makes etcd hash the password.
		switch remaining, err := client.TimeToLive(ctx, lease); {
		case err != nil:
			return err
		case remaining.TTL > ttl/2:
			return nil
		case remaining.TTL > 0:
			_, err := client.KeepAliveOnce(ctx, lease)
			return err
		}
		granted, err := client.Grant(ctx, ttl) // the process starts, or etcd has lost its entry
		if err != nil {
			return err
		}
		key := fmt.Sprint(prefix, granted.ID) // not the address, which a second process might have by mistake
		if _, err := client.Put(ctx, key, gossip, clientv3.WithLease(granted.ID)); err != nil {
			return err
		}
		lease = granted.ID
		return nil
	}
	var seeds []string
	list := func(ctx context.Context) error {
		entries, err := client.Get(ctx, prefix, clientv3.WithPrefix())
		if err != nil {
			return err
		}
		for _, entry := range entries.Kvs {
			seeds = append(seeds, string(entry.Value))
		}
		return nil
	}

	// Register first, and then list: of two processes that start together, at least one finds the other.
	if err := call(register); err != nil {
		return fmt.Errorf("register with etcd: %w", err)
	}
	defer func() { // if this fails, the entry expires
		_ = call(func(ctx context.Context) error { _, err := client.Revoke(ctx, lease); return err })
	}()
	if err := call(list); err != nil {
		return fmt.Errorf("list the seeds: %w", err)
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
