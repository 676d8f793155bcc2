package postgres_test

import (
	"io"
	"os"
	"testing"
)

// TestExampleDialProcess is no test, but the child process of TestExampleFollowsFromOutsideTheCluster.
func TestExampleDialProcess(t *testing.T) {
	if os.Getenv("PEERCACHE_TEST_EXAMPLE") == "" {
		t.Skip("runs only as a child process")
	}
	go func() { // ends with its parent
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(1)
	}()
	Example_dial()
}
