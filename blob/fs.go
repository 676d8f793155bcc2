package blob

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"mime"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/zeebo/xxh3"
	"golang.org/x/sync/singleflight"

	"github.com/peercache/peercache/lru"
)

const (
	// maxHashed is the largest file that is read whole because its version is in doubt. Hashing it takes milliseconds.
	maxHashed = 16 << 20

	// hashPrefix begins the versions that are hashes. No ETag contains a space.
	hashPrefix = "xxh3 "

	// maxHashBytes bounds the memory of the hashes of one source: room for some 50,000 files. hashBytes is the memory of
	// one, most of it the fs.FileInfo.
	maxHashBytes = 32 << 20
	hashBytes    = 400

	// maxSegment is the longest name of a file or directory in common file systems.
	maxSegment = 255
)

// FS returns a source of the regular files of fsys. Names that [fs.ValidPath] rejects, or that have a backslash, do not
// exist.
//
// For a directory whose files you trust, pass [os.DirFS]. It follows symbolic links that lead out of the directory, which the
// FS of an [os.Root] refuses. But a Root stays with the directory that it has opened: after a deploy has switched a link such
// as "current", or has renamed the directory, it serves the old files for ever. So open a Root for each call, as [the example] does.
//
// The source is local (see [Options].Local). Processes share the chunks of the versions that they have in common.
//
// # Versions
//
// Before you replace a file, read [when versions can be mixed]. The version of a file is its size and modification time.
// But new content often has the same time if that time is recent (under two seconds ago), or is a placeholder that
// reproducible builds give to all files (before 1986, or the first second of a year). So the version is a hash of the
// content if the file:
//
//   - has a placeholder, or no time;
//   - has up to 16 MiB, and a time that is recent or has whole seconds, as in any container image.
//
// Any other file with a recent time has a guessed version for two seconds: see [Info].Guessed.
//
// If the version of a file is a hash, each process reads the file once. It reads a file of up to 16 MiB again in each TTL
// if its time is a placeholder.
//
// If a file is replaced by one with the same size and the same time, a reader may get old chunks, or a mix:
//
//   - with a guessed version, if it opens the file before the cache has asked for the version again;
//   - with any other version that is not a hash, until you remove the file from the cache;
//   - with a hash, only on systems other than Linux, and if the file is not replaced by renaming. That lasts for a TTL if
//     the file has a placeholder and up to 16 MiB, and otherwise until you remove it.
//
// [the example]: https://github.com/peercache/peercache/blob/main/examples/files/directory.go
// [when versions can be mixed]: https://github.com/peercache/peercache/blob/main/docs/files.md#when-versions-can-be-mixed
func FS(fsys fs.FS) Source {
	return &fsSource{fsys: fsys, hashes: lru.New(lru.Options[hashed]{MaxBytes: maxHashBytes})}
}

type fsSource struct {
	fsys    fs.FS
	hashes  *lru.Cache[hashed] // by name; they never expire
	hashing singleflight.Group // of large files, whose chunks are asked for together
}

// hashed is the version of a file, and how the file looked when it was hashed.
type hashed struct {
	stat    fs.FileInfo
	version string
}

func (s *fsSource) Stat(_ context.Context, name string) (Info, error) {
	stat, err := s.stat(name)
	if err != nil {
		return Info{}, err
	}
	size, modified := stat.Size(), stat.ModTime()
	info := Info{Size: size, ModTime: modified, ContentType: mime.TypeByExtension(path.Ext(name))}
	isFixed, fresh := isPlaceholder(modified), isFresh(modified, time.Now())
	if isFixed || size <= maxHashed && (fresh || modified.Nanosecond() == 0) {
		// A new build may be copied over the file and have the same placeholder, so each Stat hashes a small file again.
		// An embed.FS has no times at all, and never changes.
		again := isFixed && !modified.IsZero() && size <= maxHashed
		info.Version, err = s.hash(name, stat, again)
		return info, err
	}
	info.Version, info.Guessed = timeAndSize(stat), fresh
	return info, nil
}

func (s *fsSource) ReadRange(_ context.Context, name, version string, offset, length int64) (io.ReadCloser, error) {
	if _, err := s.stat(name); err != nil { // opening a named pipe would block
		return nil, err
	}
	file, err := s.fsys.Open(name)
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }() // it was only read
	data := make([]byte, length)
	readErr := readAt(file, data, offset)
	// The check comes after the read, so that it also sees a write during the read.
	stat, err := file.Stat()
	if err != nil {
		return nil, err
	}
	current := timeAndSize(stat)
	switch {
	case !strings.HasPrefix(version, hashPrefix):
	case length == stat.Size() && readErr == nil:
		if current = hashVersion(xxh3.Hash128(data)); current != version {
			s.hashes.Remove(name) // the file may have been overwritten, with the same time
		}
	default:
		if current, err = s.hash(name, stat, false); err != nil {
			return nil, err
		}
	}
	switch {
	case current != version:
		return nil, ErrChanged
	case readErr != nil:
		return nil, readErr
	}
	return &bufferedRange{bytes.NewReader(data), data}, nil
}

// A bufferedRange is a range that has been read already, into memory to which nothing else refers. A load takes that memory
// instead of copying it.
type bufferedRange struct {
	*bytes.Reader
	data []byte
}

func (*bufferedRange) Close() error { return nil }

// take returns the range if it has n bytes, and none of them was read. Otherwise it returns nil.
func (r *bufferedRange) take(n int64) []byte {
	if r.Size() != n || int64(r.Len()) != n {
		return nil
	}
	return r.data
}

func timeAndSize(stat fs.FileInfo) string {
	return fmt.Sprintf("%x-%x", stat.ModTime().UnixNano(), stat.Size())
}

func hashVersion(sum xxh3.Uint128) string { return fmt.Sprintf("%s%x", hashPrefix, sum.Bytes()) }

// hash returns the version of the file that stat describes. Unless again is set, it may return an earlier result.
func (s *fsSource) hash(name string, stat fs.FileInfo, again bool) (string, error) {
	if known, ok := s.hashes.Get(name, 0); ok && !again && looksSame(known.stat, stat) && changeTime(known.stat) == changeTime(stat) {
		return known.version, nil
	}
	if stat.Size() <= maxHashed {
		return s.hashNow(name, stat)
	}
	version, err, _ := s.hashing.Do(timeAndSize(stat)+"/"+name, func() (any, error) { return s.hashNow(name, stat) })
	return version.(string), err
}

func (s *fsSource) hashNow(name string, stat fs.FileInfo) (string, error) {
	began := time.Now()
	file, err := s.fsys.Open(name)
	if err != nil {
		return "", err
	}
	defer func() { _ = file.Close() }() // it was only read
	hash := xxh3.New()
	if _, err := io.Copy(hash, file); err != nil {
		return "", err
	}
	after, err := file.Stat()
	if err != nil {
		return "", err
	}
	if !looksSame(after, stat) { // no sentinel, so that the call is repeated
		return "", errors.New("blob: the file changes while it is read: replace files by renaming")
	}
	version := hashVersion(hash.Sum128())
	// A file that was just written may be written again and keep its time, so its hash is not remembered. That of a large
	// file is, because each of its chunks would otherwise read the whole file.
	if stat.Size() > maxHashed || began.Sub(stat.ModTime()).Abs() >= settleTime {
		s.hashes.Set(name, 0, hashed{frozen(stat), version}, lru.Terms{Size: hashBytes, Expires: math.MaxInt64})
	}
	return version, nil
}

// forgetHashes drops the hashes of names, or without any, of all names with a prefix.
func (s *fsSource) forgetHashes(names []string, prefix string) {
	for _, name := range names {
		s.hashes.Remove(name)
	}
	if len(names) == 0 && !strings.Contains(prefix, separator) { // a prefix with the separator matches only chunks
		s.hashes.RemovePrefix(prefix)
	}
}

// looksSame reports whether two descriptions may be those of one content.
func looksSame(a, b fs.FileInfo) bool {
	return a.Size() == b.Size() && a.ModTime().Equal(b.ModTime()) && (!isOfSystem(a) || !isOfSystem(b) || os.SameFile(a, b))
}

// isOfSystem reports whether os.SameFile can tell the file from others.
func isOfSystem(stat fs.FileInfo) bool { return os.SameFile(stat, stat) }

// frozen returns a description that stays as it is. That of an [testing/fstest.MapFS] changes with its file.
func frozen(stat fs.FileInfo) fs.FileInfo {
	if isOfSystem(stat) {
		return stat
	}
	return frozenInfo{stat, stat.Size(), stat.ModTime()}
}

type frozenInfo struct {
	fs.FileInfo
	size     int64
	modified time.Time
}

func (f frozenInfo) Size() int64        { return f.size }
func (f frozenInfo) ModTime() time.Time { return f.modified }

// stat returns fs.ErrNotExist for all that is not a regular file inside the root.
func (s *fsSource) stat(name string) (fs.FileInfo, error) {
	if !isInside(name) {
		return nil, fs.ErrNotExist
	}
	stat, err := fs.Stat(s.fsys, name)
	switch {
	case err == nil && stat.Mode().IsRegular():
		return stat, nil
	case err == nil, errors.Is(err, fs.ErrNotExist), errors.Is(err, fs.ErrInvalid), leavesRoot(err), isTooLong(name), s.isBelowFile(name):
		return nil, fs.ErrNotExist
	}
	return nil, err
}

// leavesRoot reports whether an [os.Root] has refused a symbolic link. Package os does not export that error.
func leavesRoot(err error) bool {
	failed, ok := errors.AsType[*fs.PathError](err)
	return ok && failed.Err.Error() == "path escapes from parent"
}

func isTooLong(name string) bool {
	return slices.ContainsFunc(strings.Split(name, "/"), func(segment string) bool { return len(segment) > maxSegment })
}

// isBelowFile reports whether a name uses a file as a directory. Systems have errors of their own for that.
func (s *fsSource) isBelowFile(name string) bool {
	for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
		if stat, err := fs.Stat(s.fsys, dir); err == nil {
			return !stat.IsDir()
		}
	}
	return false
}

// readAt fills data from an offset. Files that cannot seek, as in a zip archive, are read from their start.
func readAt(file fs.File, data []byte, offset int64) (err error) {
	if seeker, ok := file.(io.Seeker); ok {
		_, err = seeker.Seek(offset, io.SeekStart)
	} else {
		_, err = io.CopyN(io.Discard, file, offset)
	}
	if err == nil {
		_, err = io.ReadFull(file, data)
	}
	return err
}

// isInside reports whether a name stays inside a root. Windows, and servers on it, take a backslash for a slash.
func isInside(name string) bool {
	return fs.ValidPath(name) && name != "." && !strings.ContainsAny(name, "\\\x00")
}
