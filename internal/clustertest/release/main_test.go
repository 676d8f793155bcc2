// Package release_test shows that programs and clusters of earlier releases work with this code.
package release_test

import (
	"testing"

	"github.com/peercache/peercache/internal/clustertest"
)

func TestMain(m *testing.M) { clustertest.Main(m) }
