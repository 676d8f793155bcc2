// Package large_test measures a large cluster of whole nodes in fake time, under a load of reads and writes. It uses only the public
// API and package clustertest, so a copy of this directory also measures an earlier release.
//
//	PEERCACHE_TEST=full GOMEMLIMIT=9GiB go test ./internal/clustertest/large -run Large -v -timeout 0 -cpu 1 -nodes 100 -seeds 3
//
// A run of 50 nodes takes about a minute of CPU time and 4 GB of memory, and a run of 100 over three minutes. With -nodes 200
// -phase rollout, it takes about 20 minutes and 15 GB.
//
// Fake time stands still while a node computes. So the figures show what the protocols cost, but not a shortage of CPU time. A seed
// fixes the load and the times of the events. Gossip and the network's delays differ in each run.
//
// The rollout has the defaults of Kubernetes: 25 % for both maxSurge and maxUnavailable. A process starts 2 to 5
// seconds after its pod. After Leave, its address refuses connections for half a second, and is silent from then on.
// Each event is counted until 2 seconds after all agree on the members. Extra loads are loads of a value that had been
// loaded before. Requests are writes to a process's outgoing connections, including handshakes, but not gossip.
package large_test

import (
	"flag"
	"testing"

	"github.com/peercache/peercache/internal/clustertest"
)

var (
	nodes     = flag.Int("nodes", 50, "the number of processes in the cluster")
	hasSecret = flag.Bool("secret", true, "whether the nodes have a Secret")
	only      = flag.String("phase", "", "run only the phases whose names contain this text, such as rollout")
)

func TestMain(m *testing.M) { clustertest.Main(m) }
