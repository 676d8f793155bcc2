package blob

import (
	"context"
	"io"
	"time"
)

// A Source is the origin of files. Its methods are called concurrently, in any process of the cluster, and must give
// the same answers in all of them, unless [Options].Local is set. The cache does not validate the names that the
// callers of [Cache.Open] pass. The methods, and the reader of ReadRange, must return when ctx ends.
//
// The cache retries a call that fails, unless the error wraps [ErrChanged], [io/fs.ErrNotExist], [io/fs.ErrPermission],
// [io/fs.ErrInvalid] or [errors.ErrUnsupported]. An error can control the retries with these methods:
//
//	HTTPStatusCode() int       // only the statuses 408, 429 and 5xx are retried
//	RetryAfter() time.Duration // the shortest wait before the next call
//
// After these statuses, and after a broken connection, the cache retries a chunk until Options.LoadTimeout. The waits grow
// from 50 ms to 2 seconds, and a RetryAfter beyond LoadTimeout fails the read. Open makes seven attempts after the same
// errors, with waits of about three seconds in all, or more if RetryAfter says so. Other errors get four attempts.
// Open does not retry status 500 for a name with a segment of over 255 bytes, which most file systems refuse.
type Source interface {
	// Stat describes the current version of a file. The error wraps [fs.ErrNotExist] if there is none.
	Stat(ctx context.Context, name string) (Info, error)

	// ReadRange returns length bytes of one version, from offset on. The range is within the size, and not
	// empty. If the source no longer has that version, ReadRange or the reader returns an error that wraps
	// [ErrChanged] or [fs.ErrNotExist].
	ReadRange(ctx context.Context, name, version string, offset, length int64) (io.ReadCloser, error)
}

// A SmallFileSource is a Source that gets the content of a small file and its description in one request. The cache
// calls StatAndRead in place of Stat, and keeps the content with the version.
//
// The limit is 64 KiB, or [Options].ChunkSize if that is less. With [HTTP] and the module blob/s3, each request for a
// version transfers up to that many bytes of any file, even if the client has sent only a HEAD.
type SmallFileSource interface {
	Source

	// StatAndRead is like Stat. If the file has at most limit bytes, it also returns all of them, of the version
	// that it describes. Otherwise content is nil. limit is positive.
	StatAndRead(ctx context.Context, name string, limit int64) (info Info, content []byte, err error)
}

// Info describes one version of a file.
type Info struct {
	Size int64

	// Version differs whenever the content does, such as an ETag. It may be empty if files never change.
	// A name and its version may have 980 bytes together.
	Version string

	ModTime     time.Time // zero if unknown
	ContentType string    // empty if unknown

	// The HTTP headers of these names, or empty. [Cache.Handler] sends them. A [File] reads the bytes as they are
	// stored: with the ContentEncoding "gzip", they are compressed.
	ContentEncoding    string
	ContentDisposition string
	ContentLanguage    string
	CacheControl       string

	// Guessed says that other content may get the same Version. Set it if the version is made from a modification time
	// that is a placeholder, or so recent that the file may change again without getting a new time. The cache then
	// reads the chunks again after [Options].TTL, and sooner if ModTime is more recent than that. The handler's
	// ETag changes each time, so a client cannot resume a download across that moment.
	Guessed bool
}

// settleTime is how long after its time of modification a file may be replaced without getting another time. HTTP has
// whole seconds, and FAT has even seconds.
const settleTime = 2 * time.Second

// isFresh reports whether a file may still be replaced by one with the same time of modification.
func isFresh(modified, now time.Time) bool { return now.Sub(modified) < settleTime }

// isPlaceholder reports whether a time of modification is one that reproducible builds give to all files: 1970 (ko,
// Nix), 1980 (Buildpacks, zip), 1985 (npm), or the first second of a year (Bazel).
func isPlaceholder(modified time.Time) bool {
	t := modified.UTC()
	return isAncient(t) || t.Equal(time.Date(t.Year(), time.January, 1, 0, 0, 0, 0, time.UTC))
}

// isAncient reports whether a time of modification is missing, or too early to be true.
func isAncient(modified time.Time) bool { return modified.UTC().Year() <= 1985 }
