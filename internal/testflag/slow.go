package testflag

import (
	"flag"
	"testing"
)

// Slow skips a test unless the command line has -full, -long or -run. So a plain `go test ./...` is quick, a test
// that is asked for by name always runs, and `go test -run . ./...` runs all, as make and CI do.
//
// It is for tests at scale, and for those with real processes. Some are the only test of their promise. A statement of
// the library that only slow tests reach needs a quick test.
func Slow(t *testing.T) {
	t.Helper()
	if !*Full && !*Long && flag.Lookup("test.run").Value.String() == "" {
		t.Skip("is slow: use -full, or name it with -run")
	}
}
