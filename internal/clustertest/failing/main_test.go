// Package failing_test tests clusters in which loads fail: in one process, in several, or in all.
package failing_test

import (
	"testing"

	"github.com/peercache/peercache/internal/clustertest"
)

func TestMain(m *testing.M) { clustertest.Main(m) }
