package blob

import (
	"cmp"
	"errors"
	"io"
	"io/fs"
	"net/http"
	"strconv"
	"strings"
	"unsafe"
)

// multipartStart is how much of a response with several ranges is read before its status is sent. It is more than the
// header of the first part, so that the first chunk has been read by then.
const multipartStart = 32 << 10

// A response stands between [http.ServeContent] and the client. ServeContent knows preconditions and ranges, but it
// sends the status before it reads, drops the errors of reads, and copies all bytes. A response holds the status and the
// headers back until the file has proved readable, keeps the error, and writes chunks as they are.
type response struct {
	w           http.ResponseWriter
	file        *File
	checker     *checker
	isSandboxed bool

	header   http.Header
	status   int
	hasBegun bool  // the status is sent
	err      error // of a read
}

func newResponse(w http.ResponseWriter, f *File, c *checker, isSandboxed bool) *response {
	return &response{w: w, file: f, checker: c, isSandboxed: isSandboxed, header: make(http.Header)}
}

// Header implements [http.ResponseWriter].
func (r *response) Header() http.Header { return r.header }

// WriteHeader implements [http.ResponseWriter].
func (r *response) WriteHeader(status int) { r.status = status }

// Write implements [http.ResponseWriter].
func (r *response) Write(p []byte) (int, error) {
	r.begin()
	return r.w.Write(p)
}

// WriteString implements [io.StringWriter] without a copy, which is safe because a Writer must not modify its
// argument. It calls Write, because the WriteString of net/http makes a system call for each 4 KiB.
func (r *response) WriteString(s string) (int, error) {
	return r.Write(unsafe.Slice(unsafe.StringData(s), len(s)))
}

// ReadFrom implements [io.ReaderFrom]. ServeContent calls it with the body.
func (r *response) ReadFrom(body io.Reader) (n int64, err error) {
	if limited, ok := body.(*io.LimitedReader); ok && limited.R == io.Reader(r.file) {
		n, err = r.sendRange(limited.N)
	} else {
		n, err = r.sendParts(body)
	}
	if _, isOfFile := errors.AsType[*fs.PathError](err); isOfFile { // otherwise the client has gone
		r.err = err
	}
	return n, err
}

// sendRange sends length bytes from the file's offset.
func (r *response) sendRange(length int64) (int64, error) {
	f := r.file
	defer f.window.dropAhead(f) // if the client has gone
	if err := r.checker.checkRange(f, f.offset, length); err != nil {
		return 0, err
	}
	n, err := f.writeUpTo(r, f.offset+length)
	if n == f.size {
		r.checker.noteWhole(f)
	}
	return n, err
}

// sendParts sends several ranges. Another goroutine reads the file for body.
func (r *response) sendParts(body io.Reader) (int64, error) {
	if err := r.checker.checkAnyRange(r.file); err != nil {
		return 0, err
	}
	start, err := io.ReadAll(io.LimitReader(body, multipartStart))
	if err != nil {
		return 0, err
	}
	if n, err := r.Write(start); err != nil {
		return int64(n), err
	}
	n, err := io.Copy(r.w, body)
	return int64(len(start)) + n, err
}

// finish sends the status of a response without a body, unless a read has failed.
func (r *response) finish() (hasBegun bool, err error) {
	if r.err == nil {
		r.begin()
	}
	return r.hasBegun, r.err
}

// begin sends the status and the headers, once.
func (r *response) begin() {
	if r.hasBegun {
		return
	}
	r.hasBegun = true
	header := r.w.Header()
	if r.isSandboxed { // by the type of the file, also for a 304, whose headers replace those that a browser has stored
		addSandbox(header, cmp.Or(strings.Join(header["Content-Type"], ","), typeOf(r.file.name, r.file.version)))
	}
	addPolicy(header, r.file.version.Policy)
	if r.status == http.StatusOK && r.header["Content-Length"] == nil {
		// ServeContent leaves it out beside a Content-Encoding. A client needs it to notice a cut.
		header.Set("Content-Length", strconv.FormatInt(r.file.size, 10))
	}
	// The body of a multipart response or of an error is not the file, and needs its own Content-Type.
	isFile := r.status == http.StatusOK || r.status == http.StatusPartialContent && r.header["Content-Range"] != nil
	if r.status >= http.StatusBadRequest {
		delete(r.header, "Content-Encoding") // the file's; that of a middleware is right
	}
	for key, values := range r.header {
		middlewareWins := key == "Content-Disposition" || key == "Cache-Control" || key == "Content-Type" && isFile
		if !middlewareWins || header[key] == nil {
			header[key] = values
		}
	}
	if r.status >= http.StatusBadRequest {
		describeError(header)
	}
	r.w.WriteHeader(r.status)
}

// describeError keeps browsers and CDNs from storing an error, or from taking it for the file. It also drops the lifetimes that
// a middleware has set, which are meant for the file. CDNs have headers of their own that override Cache-Control.
func describeError(header http.Header) {
	for key := range header {
		switch key {
		case "Expires", "Surrogate-Control", "Edge-Control", "X-Accel-Expires", "Content-Disposition":
			delete(header, key)
		default:
			if strings.HasSuffix(key, "-Cache-Control") { // RFC 9213
				delete(header, key)
			}
		}
	}
	header.Set("Cache-Control", "no-store")
}
