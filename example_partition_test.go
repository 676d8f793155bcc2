package peercache_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/peercache/peercache"
)

// A permission is cached for an hour, but only for 10 seconds while a process of the cluster is
// missing. So a revoked permission ends within seconds, even in a network partition.
func ExampleOptions_partitionTTL() {
	node, err := peercache.NewNode("http://127.0.0.1:7947", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer node.Leave(context.Background())
	loadPermission := func(_ context.Context, user string) (bool, error) { return user == "alice", nil }

	permissions := peercache.New("permissions", peercache.TTL(time.Hour, loadPermission),
		&peercache.Options{Node: node, PartitionTTL: 10 * time.Second})

	fmt.Println(permissions.Get(context.Background(), "alice"))
	// Output: true <nil>
}
