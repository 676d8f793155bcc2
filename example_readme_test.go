package peercache_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/peercache/peercache"
)

// These examples hold the code that README.md shows.

// A cache on a node is shared by all processes of the cluster. Here the cluster has only one.
func Example_sharedCache() {
	ctx := context.Background()
	node, err := peercache.NewNode("http://127.0.0.1:"+freePort(), &peercache.NodeOptions{Serve: true, Gossip: "127.0.0.1:0"})
	if err != nil {
		fmt.Println(err)
		return
	}

	// db.User is the loader: your own func(ctx context.Context, id string) (User, error).
	users := peercache.New("users", peercache.TTL(time.Minute, db.User), &peercache.Options{Node: node})

	if err := node.Join(ctx); err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = node.Leave(ctx) }()
	<-node.Ready()

	u, err := users.Get(ctx, "gopher") // on a miss, one process calls db.User for the whole cluster
	fmt.Println(u.Name, err)

	err = users.Remove(ctx, "gopher") // after a write: waits until every process has dropped the value
	fmt.Println(err)
	// Output:
	// the gopher <nil>
	// <nil>
}

// Each process of a service runs one node, and takes requests once that node is ready. Before it
// exits, it waits for its open requests, because one of them may have written a row and not yet called Remove.
func Example_joinACluster() {
	newServer := func(users *peercache.Cache[User]) *http.Server {
		mux := http.NewServeMux()
		mux.Handle("GET /users/{id}", showUser(users))
		return &http.Server{Addr: ":8080", Handler: mux, ReadHeaderTimeout: 5 * time.Second}
	}
	run := func(ctx context.Context, secret []byte) error {
		node, err := peercache.NewNode("http://:7947", &peercache.NodeOptions{
			Secret: secret, // the same in every process: openssl rand -hex 32
			Serve:  true,   // answer the other processes on port 7947
		})
		if err != nil {
			return err
		}
		users := peercache.New("users", peercache.TTL(time.Minute, db.User), &peercache.Options{Node: node})
		server := newServer(users) // your own *http.Server
		go func() {
			<-node.Ready() // take no requests while the node is still joining
			if err := server.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
				log.Fatal(err)
			}
		}()

		// Join the cluster. When ctx ends, hand over the entries and leave.
		err = node.Run(ctx, "users.internal")
		return errors.Join(err, server.Shutdown(context.Background())) // let open requests finish
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, []byte(os.Getenv("PEERCACHE_SECRET"))); err != nil {
		log.Print(err)
	}
}
