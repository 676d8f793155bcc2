package process_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/peercache/peercache/internal/releasetest"
)

// buildReleased builds package node with the library of a release, and returns the path of the
// program. It skips the test if the history lacks that release.
func buildReleased(t *testing.T, release string) string {
	t.Helper()
	// The release may have an earlier package node. This one gets a directory of its own.
	dir := filepath.Join(releasetest.Sources(t, release), "rollout")
	if err := os.CopyFS(filepath.Join(dir, "node"), os.DirFS("node")); err != nil {
		t.Fatal(err)
	}
	const main = `package main; import "github.com/peercache/peercache/rollout/node"; func main() { node.Main() }`
	if err := os.WriteFile(filepath.Join(dir, "main.go"), []byte(main), 0o600); err != nil {
		t.Fatal(err)
	}

	// No flag here changes how dependencies are compiled, so the build cache has these from building
	// the tests. The library itself compiles faster without optimizations, but its tables would take seconds to build.
	return releasetest.Build(t, dir, "-gcflags=github.com/peercache/peercache/...=-N -l -dwarf=false",
		"-gcflags=github.com/peercache/peercache/consistenthash=-dwarf=false")
}
