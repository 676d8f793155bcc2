package main

import (
	"context"
	"log"
	"log/slog"
	"net"
	"os"
	"time"

	"github.com/peercache/peercache"
)

var node *peercache.Node

// start joins the cluster of the seeds, and returns the node's gossip address.
func start(seeds []string) (get func(context.Context, string) (string, error), address string) {
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	free.Close()
	node, err = peercache.NewNode("http://"+free.Addr().String(), &peercache.NodeOptions{
		Secret: []byte(os.Getenv("PEERCACHE_SECRET")),
		Serve:  true,
		Gossip: "127.0.0.1:0",
		Logger: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})),
	})
	if err != nil {
		log.Fatal(err)
	}
	load := func(_ context.Context, key string) (string, error) { return key, nil }
	cache := peercache.New("keys", peercache.TTL(time.Hour, load), &peercache.Options{Node: node})
	if err := node.Join(context.Background(), seeds...); err != nil {
		log.Fatal(err)
	}
	return cache.Get, node.GossipAddr()
}

func members() int { return len(node.Peers()) }
