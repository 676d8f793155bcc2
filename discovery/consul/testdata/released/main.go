// This program is built with the sources of an earlier release. It runs Follow until its standard
// input ends, and prints each peer that it learns of. Arguments: the agent, the service, and the node's URL.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/peercache/peercache"
	"github.com/peercache/peercache/discovery/consul"
)

func main() {
	node, err := peercache.NewNode(os.Args[3], &peercache.NodeOptions{Insecure: true, Zone: "old", Weight: 2})
	if err != nil {
		log.Fatal(err)
	}
	client, err := api.NewClient(&api.Config{Address: os.Args[1]})
	if err != nil {
		log.Fatal(err)
	}
	mux := http.NewServeMux()
	mux.Handle(node.Handler())
	go func() { log.Fatal(http.ListenAndServe(strings.TrimPrefix(os.Args[3], "http://"), mux)) }()
	go func() {
		known := make(map[peercache.Peer]bool)
		for range time.Tick(20 * time.Millisecond) {
			for _, peer := range node.Peers() {
				if !known[peer] {
					known[peer] = true
					fmt.Println("knows", peer)
				}
			}
		}
	}()
	ctx, stop := context.WithCancel(context.Background())
	go func() {
		io.Copy(io.Discard, os.Stdin)
		stop()
	}()
	if err := consul.Follow(ctx, node, client, &consul.Options{Service: os.Args[2]}); err != nil {
		log.Fatal(err)
	}
}
