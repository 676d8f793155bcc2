package process_test

import (
	"archive/zip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

const root = "../../.." // of the repository

// releases returns the commits in .ci/released, the oldest first.
func releases(t *testing.T) []string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, ".ci", "released"))
	if err != nil {
		t.Fatal(err)
	}
	commits := strings.Fields(string(text))
	if len(commits) == 0 {
		t.Fatal(".ci/released names no commit")
	}
	return commits
}

// buildReleased builds package node with the library of a commit, and returns the path of the
// program. It skips the test if the history lacks that commit.
func buildReleased(t *testing.T, commit string) string {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := run(t, root, "git", "cat-file", "-e", commit+"^{commit}"); err != nil {
		t.Skipf("!!! NOT TESTED: a rollout from commit %s, because git does not find it here (%v): run git fetch --unshallow", commit, err)
	}

	dir := t.TempDir()
	archive, module, program := filepath.Join(dir, "released.zip"), filepath.Join(dir, "released"), filepath.Join(dir, "node.exe")
	must(run(t, root, "git", "archive", "-0", "-o", archive, commit))
	files, err := zip.OpenReader(archive)
	must(err)
	defer files.Close()
	must(os.CopyFS(module, files))

	// The released commit may have an earlier package node. This one gets a directory of its own.
	must(os.CopyFS(filepath.Join(module, "rollout", "node"), os.DirFS("node")))
	const main = `package main; import "github.com/peercache/peercache/rollout/node"; func main() { node.Main() }`
	must(os.WriteFile(filepath.Join(module, "rollout", "main.go"), []byte(main), 0o600))

	// No flag here changes how dependencies are compiled, so the build cache has these from building
	// the tests. The library itself compiles faster without optimizations, but its tables would take seconds to build.
	must(run(t, module, "go", "build", "-buildvcs=false", "-gcflags=github.com/peercache/peercache/...=-N -l -dwarf=false",
		"-gcflags=github.com/peercache/peercache/consistenthash=-dwarf=false", "-ldflags=-s -w", "-o", program, "./rollout"))
	return program
}

// run runs a command in a directory. Its output goes to the log of the test.
func run(t *testing.T, dir, name string, args ...string) error {
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), "GOWORK=off")
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	return cmd.Run()
}
