package blob_test

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/peercache/peercache/blob"
)

// So does "cp -p" with the files of a reproducible build. And tar deletes the old file, whose inode the new one may get.
func TestHashedFileThatIsOverwrittenWithItsTimeIsSeenToChange(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "f")
	changed := func() syscall.Timespec {
		var stat syscall.Stat_t
		must(t, syscall.Stat(path, &stat))
		return stat.Ctim
	}
	c := blob.New("files", blob.FS(os.DirFS(dir)), &blob.Options{TTL: -1, ChunkSize: 100})
	wantFile(t, c, "f", write(t, path, 1, 300))
	modified := open(t, c, "f").Info().ModTime
	for before := changed(); changed() == before; { // the kernel's clock may tick only every few milliseconds
		must(t, os.WriteFile(path, content(2, 300), 0o600))
		must(t, os.Chtimes(path, modified, modified))
	}
	wantFile(t, c, "f", content(2, 300))
}
