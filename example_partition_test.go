package peercache_test

import (
	"context"
	"fmt"
	"time"

	"github.com/peercache/peercache"
)

// A permission is cached for an hour, but only for 10 seconds while a process of the cluster is
// missing. So a revoked permission ends within seconds, even in a network partition.
func ExampleOptions_partitionTTL() {
	var node *peercache.Node // in a cluster, the node of this process
	loadPermission := func(_ context.Context, user string) (bool, error) { return user == "alice", nil }

	permissions := peercache.New("permissions", peercache.TTL(time.Hour, loadPermission),
		&peercache.Options{Node: node, PartitionTTL: 10 * time.Second})

	fmt.Println(permissions.Get(context.Background(), "alice"))
	// Output: true <nil>
}
