// Package loads_test tests calls of the loader, and how a cache stores and serves their results. That includes the
// answers where two features meet: reused buffers and reloads, Sets and faults, batches and errors.
package loads_test

import (
	"testing"

	"github.com/peercache/peercache/internal/clustertest"
)

func TestMain(m *testing.M) { clustertest.MainWithChildren(m, nil) }
