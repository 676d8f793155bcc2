// Package releasetest gives tests the sources of earlier releases, so that they can run those beside the current code. It reads the
// table in .ci/released, and the history of the repository.
package releasetest

import (
	"archive/zip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// oldestInCluster is the oldest release that a cluster may contain: see package wire.
const oldestInCluster = "v0.1.0"

const table = ".ci/released"

// Numbers returns the releases that form a cluster with the current code, the oldest first.
func Numbers(t *testing.T) []string {
	t.Helper()
	numbers, _ := readTable(t)
	return numbers[index(t, numbers, oldestInCluster):]
}

// UpTo returns those of [Numbers] that are not newer than last.
func UpTo(t *testing.T, last string) []string {
	t.Helper()
	numbers := Numbers(t)
	return numbers[:index(t, numbers, last)+1]
}

// Sources returns a temporary directory with the files of a release. It skips the test if the history lacks that release.
func Sources(t *testing.T, number string) string {
	t.Helper()
	numbers, commits := readTable(t)
	commit := commits[index(t, numbers, number)]
	if err := git(t, "cat-file", "-e", commit+"^{commit}"); err != nil {
		t.Skipf("!!! NOT TESTED: release %s, because git does not find its commit here (%v): run git fetch --unshallow", number, err)
	}
	archive, sources := filepath.Join(t.TempDir(), "sources.zip"), t.TempDir()
	must(t, git(t, "archive", "-0", "-o", archive, commit))
	files, err := zip.OpenReader(archive)
	must(t, err)
	defer func() { must(t, files.Close()) }()
	must(t, os.CopyFS(sources, files))
	return sources
}

// Build runs go build in a directory of [Sources], and returns the path of the program.
func Build(t *testing.T, dir string, flags ...string) string {
	t.Helper()
	program := filepath.Join(t.TempDir(), "released.exe")
	must(t, run(t, dir, "go", append([]string{"build", "-buildvcs=false", "-ldflags=-s -w", "-o", program}, flags...)...))
	return program
}

func readTable(t *testing.T) (numbers, commits []string) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root(t), table))
	must(t, err)
	for line := range strings.Lines(string(text)) {
		if fields := strings.Fields(line); len(fields) >= 2 && line[0] == 'v' {
			numbers, commits = append(numbers, fields[0]), append(commits, fields[1])
		}
	}
	return numbers, commits
}

func index(t *testing.T, numbers []string, number string) int {
	t.Helper()
	i := slices.Index(numbers, number)
	if i < 0 {
		t.Fatalf("%s is not among the releases %v of %s", number, numbers, table)
	}
	return i
}

// root returns the top directory of the repository.
func root(t *testing.T) string {
	t.Helper()
	dir, err := os.Getwd()
	must(t, err)
	for ; dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, table)); err == nil {
			break
		}
	}
	return dir
}

func git(t *testing.T, args ...string) error {
	t.Helper()
	return run(t, root(t), "git", args...)
}

// run runs a command in a directory. Its output goes to the log of the test.
func run(t *testing.T, dir, name string, args ...string) error {
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, t.Output(), t.Output()
	cmd.Env = append(cmd.Environ(), "GOWORK=off")
	return cmd.Run()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
