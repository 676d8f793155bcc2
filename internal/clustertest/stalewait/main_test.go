// Package stalewait_test tests Options.StaleWait, mostly beside the same cache with StaleFor alone.
package stalewait_test

import (
	"testing"

	"github.com/peercache/peercache/internal/clustertest"
)

func TestMain(m *testing.M) { clustertest.Main(m) }
