package peercache_test

import (
	"context"
	"fmt"
	"time"

	"github.com/peercache/peercache"
)

// A release that fixes the loader changes Version, so that it ignores the values of the previous release.
func ExampleOptions_fixedLoader() {
	var node *peercache.Node // in a cluster, the node of this process
	users := peercache.New("users", peercache.TTL(time.Minute, db.User), &peercache.Options{
		Node:    node,
		Version: "2", // any string that you have not used before
	})
	fmt.Println(users.Get(context.Background(), "gopher"))
	// Output: {the gopher} <nil>
}

// Sessions cannot be loaded again, so this cache keeps a backup of each in a second process.
func ExampleOptions_sessionReplicas() {
	type Session struct{ UserID string }
	var node *peercache.Node // in a cluster, the node of this process

	// The loader is nil, so only Set fills this cache.
	sessions := peercache.New[Session]("sessions", nil, &peercache.Options{Node: node, Replicas: 1})

	ctx := context.Background()
	if err := sessions.Set(ctx, "f3a9", Session{UserID: "gopher"}, 30*time.Minute); err != nil {
		fmt.Println(err)
	}
	fmt.Println(sessions.Get(ctx, "f3a9"))
	// Output: {gopher} <nil>
}
