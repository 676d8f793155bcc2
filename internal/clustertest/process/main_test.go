// Package process_test starts processes that are nodes. It stops, kills and restarts them, and rolls them from the
// released version to this code and back. Only the rollouts and the test of the linker run on Windows, which has no
// signals that stop and continue a process.
package process_test

import (
	"testing"

	"github.com/peercache/peercache/internal/clustertest"
	"github.com/peercache/peercache/internal/clustertest/process/node"
)

// children are the programs that tests start, by name.
var children = map[string]func(){"rollout": node.Main, "reader": readUntilInputEnds}

func TestMain(m *testing.M) { clustertest.MainWithChildren(m, children) }
