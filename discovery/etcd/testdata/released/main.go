// This program is built with the sources of an earlier release. It runs Follow until its standard
// input ends, and prints each peer that it learns of. Arguments: the endpoint, the prefix, and the node's URL.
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

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/discovery/etcd"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func main() {
	node, err := peercache.NewNode(os.Args[3], &peercache.NodeOptions{Insecure: true, Zone: "old", Weight: 2})
	if err != nil {
		log.Fatal(err)
	}
	client, err := clientv3.NewFromURL(os.Args[1])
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
	if err := etcd.Follow(ctx, node, client, &etcd.Options{Prefix: os.Args[2]}); err != nil {
		log.Fatal(err)
	}
}
