// Package release_test shows that programs and clusters of earlier releases work with this code.
package release_test

import (
	"testing"

	"github.com/peercache/peercache/internal/clustertest"
	"github.com/peercache/peercache/internal/clustertest/release/node"
)

func TestMain(m *testing.M) {
	clustertest.MainWithChildren(m, map[string]func(){"node": node.Main})
}
