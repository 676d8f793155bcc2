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

// This file interprets the status and the headers of an origin's response, for the HTTP source. Its
// main job is to derive a file's version, a string that must change whenever the content does. The
// version is the strong ETag if there is one, and is otherwise built from Last-Modified and the
// size.

// infoOf describes a file of the given size from the headers of a response. The version is empty if
// there is neither a strong ETag nor a valid Last-Modified.
func infoOf(header http.Header, size int64) Info {
	info := Info{
		Size: size, Version: strongETag(header),
		ContentType: header.Get("Content-Type"), ContentDisposition: header.Get("Content-Disposition"),
		ContentEncoding: joinValues(header, "Content-Encoding"), ContentLanguage: joinValues(header, "Content-Language"),
		CacheControl: joinValues(header, "Cache-Control"),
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

	// A version that is derived from the time and the size may stay the same when the content
	// changes. That is likely if the time is the placeholder of a reproducible build, or is very
	// recent. Old and new chunks can then be mixed only until the cache asks for the version again.
	// A version that is not recognized as a guess stays until the file is removed: the time is
	// older, Last-Modified is missing, or the ETag hides what it is made of.
	info.Guessed = containsTimeOrSize(info) && (isPlaceholder(modified) || isRecent(modified, dateOf(header)))
	return info
}

// joinValues returns all values of a header as one comma-separated list.
func joinValues(header http.Header, key string) string { return strings.Join(header.Values(key), ", ") }

// strongETag returns the response's ETag, or "" if the ETag is missing or weak.
func strongETag(header http.Header) string {
	if etag := header.Get("ETag"); !strings.HasPrefix(etag, "W/") {
		return etag
	}
	return ""
}

// isQuotedETag reports whether a version is a well-formed ETag, which can be sent in If-Match. An
// ETag without quotes is malformed, so the source only compares it with the ETags of later
// responses.
func isQuotedETag(version string) bool { return strings.HasPrefix(version, `"`) }

// versionByTime returns a version that consists of Last-Modified and the size. It returns "" if
// there is no valid Last-Modified.
func versionByTime(header http.Header, size int64) string {
	modified, err := http.ParseTime(header.Get("Last-Modified"))
	if err != nil {
		return ""
	}
	return fmt.Sprintf("%x-%x", modified.Unix(), size)
}

// containsTimeOrSize reports whether info.Version appears to be derived from the file's
// modification time or size, rather than from its content. The ETags of nginx and Apache are
// derived that way, although they claim to be strong. The ETags of object stores are derived from
// the content.
func containsTimeOrSize(info Info) bool {
	// Look for either number among the fields of the version, in each of the usual bases. The size
	// counts only if the version has several fields.
	fields := strings.FieldsFunc(info.Version, func(r rune) bool { return strings.ContainsRune(`"-:._`, r) })
	for _, base := range []int{10, 16, 36} {
		seconds, size := strconv.FormatInt(info.ModTime.Unix(), base), strconv.FormatInt(info.Size, base)
		if slices.Contains(fields, seconds) || len(fields) > 1 && slices.Contains(fields, size) {
			return true
		}
	}
	return false
}

// dateOf returns the time of a response according to the server's clock, which is also the clock
// that sets the times of its files. Without a valid Date header, it returns the local time.
func dateOf(header http.Header) time.Time {
	if date, err := http.ParseTime(header.Get("Date")); err == nil {
		return date
	}
	return time.Now()
}

// contentRange parses the Content-Range header. It returns the offsets of the first and the last
// byte in the response, and the size of the whole file. All three are -1 if the header is missing
// or does not have all three numbers.
func contentRange(header http.Header) (first, last, size int64) {
	if _, err := fmt.Sscanf(header.Get("Content-Range"), "bytes %d-%d/%d", &first, &last, &size); err != nil {
		return -1, -1, -1
	}
	return first, last, size
}

// A statusError reports a response whose status means that it does not contain the file. Its
// methods HTTPStatusCode and RetryAfter control the retries, as described at [Source].
type statusError struct {
	status int
	wait   time.Duration // the wait that Retry-After asks for, or 0
}

// newStatusError returns a statusError for resp. It accepts both forms of Retry-After: a number of
// seconds, and a date.
func newStatusError(resp *http.Response) error {
	e, value := &statusError{status: resp.StatusCode}, resp.Header.Get("Retry-After")
	if seconds, err := strconv.ParseUint(value, 10, 32); err == nil {
		e.wait = time.Duration(seconds) * time.Second
	} else if date, err := http.ParseTime(value); err == nil {
		e.wait = date.Sub(dateOf(resp.Header))
	}
	return e
}

func (e *statusError) Error() string {
	return fmt.Sprintf("blob: the server answered %d %s", e.status, http.StatusText(e.status))
}

func (e *statusError) HTTPStatusCode() int       { return e.status }
func (e *statusError) RetryAfter() time.Duration { return e.wait }

// Unwrap returns fs.ErrNotExist or fs.ErrPermission if the status has that meaning, and otherwise
// nil.
func (e *statusError) Unwrap() error {
	switch e.status {
	case http.StatusNotFound, http.StatusGone, http.StatusRequestURITooLong:
		return fs.ErrNotExist
	case http.StatusUnauthorized, http.StatusForbidden:
		return fs.ErrPermission
	}
	return nil
}
