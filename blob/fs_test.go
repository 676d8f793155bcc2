package blob_test

import (
	"archive/zip"
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/peercache/peercache/blob"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// write writes a version of a file, whose time differs from that of other versions by whole seconds.
func write(t *testing.T, path string, version, size int) []byte {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(path), 0o755)) // Apache reads as another user
	must(t, os.WriteFile(path, content(version, size), 0o644))
	must(t, os.Chtimes(path, time.Time{}, time.Unix(1e9+int64(version), 0)))
	return content(version, size)
}

// testDirectory tests a source of the files in a directory.
func testDirectory(t *testing.T, src blob.Source, dir string) {
	t.Helper()
	c := blob.New("files", src, nil)
	for name, size := range map[string]int{"empty": 0, "sub/a b%2e#;+ü.html": 5, "large": 2*mib + 1} {
		wantFile(t, c, name, write(t, filepath.Join(dir, name), 1, size))
	}
	for _, name := range []string{"year=2026/p.parquet", "logo@2x.png", "libstdc++.deb", "a&b$c,d'(e)!~"} {
		wantFile(t, c, name, write(t, filepath.Join(dir, name), 2, 100_000))
	}
	if info := open(t, c, "large").Info(); info.ModTime.Unix() != 1e9+1 {
		t.Errorf("ModTime = %v, want that of the file", info.ModTime)
	}

	write(t, filepath.Join(dir, "../secret"), 1, 5)
	for _, name := range []string{
		"missing", "large/x", ".", "../secret", "sub/../../secret", "/../secret", `..\secret`, "%2e%2e/secret", "..%2fsecret",
		"..;/secret", "large?x", "large\x00", "/large", "sub//../large",
	} {
		if _, err := c.Open(t.Context(), name); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("Open(%q) = %v, want ErrNotExist", name, err)
		}
	}

	path := filepath.Join(dir, "changing")
	for version, size := range []int{2 * mib, 10} { // the same size, and less than was read
		write(t, path, 10+version, 2*mib)
		must(t, c.Remove(t.Context(), "changing"))
		f := open(t, c, "changing")
		_, err := f.Read(make([]byte, 1))
		must(t, err)
		current := write(t, path, 20+version, size)
		if _, err := f.WriteTo(io.Discard); !errors.Is(err, blob.ErrChanged) {
			t.Errorf("WriteTo() of a changed file = %v, want ErrChanged", err)
		}
		wantFile(t, c, "changing", current)
	}
}

func TestFSServesDirectory(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "root")
	must(t, os.Mkdir(dir, 0o700))
	root, err := os.OpenRoot(dir)
	must(t, err)
	defer root.Close()
	testDirectory(t, blob.FS(root.FS()), dir)

	c := blob.New("files", blob.FS(root.FS()), nil)
	if _, err := c.Open(t.Context(), "sub"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Open of a directory = %v, want ErrNotExist", err)
	}
	if _, err := c.Open(t.Context(), strings.Repeat("n", 300)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Open of a name that is too long for the system = %v, want ErrNotExist", err)
	}
	if os.Symlink("../secret", filepath.Join(dir, "link")) == nil { // Windows may not allow it
		if _, err := c.Open(t.Context(), "link"); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("Open of a link that leaves the root = %v, want ErrNotExist", err)
		}
	}
}

// Two releases of a program may embed different files of one size.
func TestFileWithoutTimeHasVersionOfContent(t *testing.T) {
	release := func(text string) blob.Source { return blob.FS(fstest.MapFS{"f.css": {Data: []byte(text)}}) }
	info, err := release("old").Stat(t.Context(), "f.css")
	must(t, err)
	if info.ContentType != "text/css; charset=utf-8" {
		t.Errorf("ContentType = %q, want that of the extension", info.ContentType)
	}
	for text, want := range map[string]error{"old": nil, "new": blob.ErrChanged} {
		if _, err := release(text).ReadRange(t.Context(), "f.css", info.Version, 0, 3); !errors.Is(err, want) {
			t.Errorf("ReadRange of the old version from the %s release = %v, want %v", text, err, want)
		}
	}
}

// A failingDisk has files that cannot be read while err is set.
type failingDisk struct {
	fs.FS
	err error
}

type failingFile struct {
	fs.File
	err error
}

func (d *failingDisk) Open(name string) (fs.File, error) {
	f, err := d.FS.Open(name)
	if err != nil || d.err == nil {
		return f, err
	}
	return failingFile{f, d.err}, nil
}

func (f failingFile) Read([]byte) (int, error) { return 0, f.err }

func TestFailedReadOfHashedFileIsNoChange(t *testing.T) {
	disk := &failingDisk{FS: fstest.MapFS{"f": {Data: content(1, 10)}}}
	src := blob.FS(disk)
	info, err := src.Stat(t.Context(), "f")
	must(t, err)
	disk.err = errors.New("input/output error")
	if _, err := src.ReadRange(t.Context(), "f", info.Version, 0, 10); !errors.Is(err, disk.err) {
		t.Errorf("ReadRange() = %v, want the error of the disk", err)
	}
}

func TestFSReadsFilesThatCannotSeek(t *testing.T) {
	var archive bytes.Buffer
	w := zip.NewWriter(&archive)
	file, err := w.CreateHeader(&zip.FileHeader{Name: "f"})
	must(t, err)
	_, err = file.Write(content(1, mib+9))
	must(t, errors.Join(err, w.Close()))
	r, err := zip.NewReader(bytes.NewReader(archive.Bytes()), int64(archive.Len()))
	must(t, err)
	wantFile(t, blob.New("files", blob.FS(r), nil), "f", content(1, mib+9))
}
