//go:build unix

package main

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/peercache/peercache/blob"
)

func TestNewFilesAreServedAfterDeploy(t *testing.T) {
	for name, publish := range map[string]func(release, current string) error{
		"relative link": func(release, current string) error { return os.Symlink(filepath.Base(release), current) },
		"absolute link": os.Symlink,
		"rename":        os.Rename,
	} {
		t.Run(name, func(t *testing.T) {
			top := t.TempDir()
			current := filepath.Join(top, "current")
			deploy := func(version string) {
				release := filepath.Join(top, version)
				_ = os.Rename(current, filepath.Join(top, "previous")) // the first deploy has none
				must(t, errors.Join(
					os.WriteFile(filepath.Join(top, "secret"), nil, 0o600),
					os.Mkdir(release, 0o700),
					os.WriteFile(filepath.Join(release, "page"), []byte(version), 0o600),
					os.Symlink("../secret", filepath.Join(release, "leak")),
					publish(release, current),
				))
			}
			deploy("old")
			src, err := source(current, "")
			must(t, err)
			files := blob.New("files", src, nil)
			defer files.Close()
			wantPage(t, files, "old")

			deploy("new")
			must(t, files.Clear(t.Context()))
			wantPage(t, files, "new")
			if _, err := files.Open(t.Context(), "leak"); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("Open of a link that leaves the directory = %v, want ErrNotExist", err)
			}
		})
	}
}

func TestMissingDirectoryIsNoMissingFile(t *testing.T) {
	if _, err := fs.Stat(directory(filepath.Join(t.TempDir(), "current")), "page"); err == nil || errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Stat = %v, want an error other than ErrNotExist", err)
	}
}

func wantPage(t *testing.T, files *blob.Cache, want string) {
	t.Helper()
	f, err := files.Open(t.Context(), "page")
	must(t, err)
	if got, err := io.ReadAll(f); string(got) != want || err != nil {
		t.Errorf("the page is %q, %v; want %q", got, err, want)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
