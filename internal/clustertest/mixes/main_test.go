// Package mixes_test looks for callers that the limit on loads leaves behind. It draws random mixes of callers, and runs each through
// caches and through plain semaphores in front of the same origin. Run it with -v for what each group of callers has got, and with
// -seeds for more mixes. It uses only the public API, so it can be copied into an earlier release.
package mixes_test

import (
	"testing"

	"github.com/peercache/peercache/internal/clustertest"
)

func TestMain(m *testing.M) { clustertest.Main(m) }
