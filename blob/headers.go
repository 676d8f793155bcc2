package blob

import (
	"fmt"
	"io/fs"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
)

// What the status and the headers of an origin's response say.

// infoOf describes a file. The version is empty if the response names none.
func infoOf(header http.Header, size int64) Info {
	info := Info{
		Size: size, Version: strongETag(header),
		ContentType: header.Get("Content-Type"), ContentDisposition: header.Get("Content-Disposition"),
		ContentEncoding: list(header, "Content-Encoding"), ContentLanguage: list(header, "Content-Language"),
		CacheControl: list(header, "Cache-Control"),
	}
	if info.ContentEncoding == "identity" {
		info.ContentEncoding = ""
	}
	if info.Version == "" {
		info.Version = versionByTime(header, size)
	}
	modified, err := http.ParseTime(header.Get("Last-Modified"))
	if err != nil {
		return info
	}
	info.ModTime = modified
	info.Guessed = isMadeOfTimeAndSize(info) && (isPlaceholder(modified) || isFresh(modified, dateOf(header)))
	return info
}

func list(header http.Header, key string) string { return strings.Join(header.Values(key), ", ") }

// strongETag returns "" if there is none.
func strongETag(header http.Header) string {
	if etag := header.Get("ETag"); !strings.HasPrefix(etag, "W/") {
		return etag
	}
	return ""
}

// isETag reports whether If-Match can have a version. An ETag without quotes is malformed, and is only compared.
func isETag(version string) bool { return strings.HasPrefix(version, `"`) }

// versionByTime returns "" if there is no Last-Modified.
func versionByTime(header http.Header, size int64) string {
	modified, err := http.ParseTime(header.Get("Last-Modified"))
	if err != nil {
		return ""
	}
	return fmt.Sprintf("%x-%x", modified.Unix(), size)
}

// isMadeOfTimeAndSize reports whether a version spells out the file's time or size. The ETags of nginx and Apache do,
// although they claim to be strong. Those of object stores are made of the content.
func isMadeOfTimeAndSize(info Info) bool {
	fields := strings.FieldsFunc(info.Version, func(r rune) bool { return strings.ContainsRune(`"-:._`, r) })
	for _, base := range []int{10, 16, 36} {
		seconds, size := strconv.FormatInt(info.ModTime.Unix(), base), strconv.FormatInt(info.Size, base)
		if slices.Contains(fields, seconds) || len(fields) > 1 && slices.Contains(fields, size) {
			return true
		}
	}
	return false
}

// dateOf returns the time of a response by the server's clock, which is also that of its files.
func dateOf(header http.Header) time.Time {
	if date, err := http.ParseTime(header.Get("Date")); err == nil {
		return date
	}
	return time.Now()
}

// contentRange returns the offsets of the first and the last byte of a partial response, and the size of its file, or -1
// for all three.
func contentRange(header http.Header) (first, last, size int64) {
	if _, err := fmt.Sscanf(header.Get("Content-Range"), "bytes %d-%d/%d", &first, &last, &size); err != nil {
		return -1, -1, -1
	}
	return first, last, size
}

// A statusError is a response that has no file. It has the methods that [Source] describes.
type statusError struct {
	status int
	wait   time.Duration
}

func newStatusError(resp *http.Response) error {
	e, after := &statusError{status: resp.StatusCode}, resp.Header.Get("Retry-After")
	if seconds, err := strconv.ParseUint(after, 10, 32); err == nil {
		e.wait = time.Duration(seconds) * time.Second
	} else if date, err := http.ParseTime(after); err == nil {
		e.wait = date.Sub(dateOf(resp.Header))
	}
	return e
}

func (e *statusError) Error() string {
	return fmt.Sprintf("blob: the server answered %d %s", e.status, http.StatusText(e.status))
}

func (e *statusError) HTTPStatusCode() int       { return e.status }
func (e *statusError) RetryAfter() time.Duration { return e.wait }

func (e *statusError) Unwrap() error {
	switch e.status {
	case http.StatusNotFound, http.StatusGone, http.StatusRequestURITooLong:
		return fs.ErrNotExist
	case http.StatusUnauthorized, http.StatusForbidden:
		return fs.ErrPermission
	}
	return nil
}
