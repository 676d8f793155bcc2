package registrytest

import (
	"archive/zip"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

const root = "../.." // of the repository, from the directory of a module's tests

// EachRelease runs a subtest for each commit in .ci/released. The subtest gets the path of the program in
// testdata/released, built with the sources of that commit. module is the directory of the test, such as
// discovery/etcd.
func EachRelease(t *testing.T, module string, test func(t *testing.T, program string)) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, ".ci", "released"))
	if err != nil {
		t.Fatal(err)
	}
	commits := strings.Fields(string(text))
	if len(commits) == 0 {
		t.Fatal(".ci/released names no commit")
	}
	for _, commit := range commits {
		t.Run(fmt.Sprintf("%.7s", commit), func(t *testing.T) { test(t, buildReleased(t, module, commit)) })
	}
}

// buildReleased returns the path of the program. It skips the test if the history lacks the commit.
func buildReleased(t *testing.T, module, commit string) string {
	t.Helper()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	run := func(dir, name string, args ...string) error {
		cmd := exec.CommandContext(t.Context(), name, args...)
		cmd.Dir, cmd.Stdout, cmd.Stderr = dir, t.Output(), t.Output()
		cmd.Env = append(cmd.Environ(), "GOWORK=off")
		return cmd.Run()
	}
	if err := run(root, "git", "cat-file", "-e", commit+"^{commit}"); err != nil {
		t.Skipf("!!! NOT TESTED: a rollout from commit %s, because git does not find it here (%v): run git fetch --unshallow", commit, err)
	}

	dir := t.TempDir()
	archive, sources, program := filepath.Join(dir, "released.zip"), filepath.Join(dir, "released"), filepath.Join(dir, "node.exe")
	must(run(root, "git", "archive", "-0", "-o", archive, commit))
	files, err := zip.OpenReader(archive)
	must(err)
	defer func() { must(files.Close()) }()
	must(os.CopyFS(sources, files))
	main := filepath.Join(sources, module, "rollout")
	must(os.CopyFS(main, os.DirFS("testdata/released")))
	must(run(main, "go", "build", "-buildvcs=false", "-o", program))
	return program
}
