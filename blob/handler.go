package blob

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"mime"
	"net/http"
	"path"
	"strings"
	"sync/atomic"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/peercache/peercache"
)

const (
	// maxOpens ends a request for a file that changes faster than it can be read (arbitrary).
	maxOpens = 3

	// maxRanges bounds the ranges of one request. Each may cost a whole chunk, for a single byte that is sent (arbitrary).
	maxRanges = 32

	// logEvery keeps an outage from writing a line for each request.
	logEvery = time.Second
)

// Handler returns a handler for files that the authors of your program wrote: a browser runs their scripts as your
// service. For all other files, use [Cache.SandboxedHandler].
//
// The name of a file is the request's path without its first slash. Use [http.StripPrefix] to serve the files below a
// path. The handler serves no directory listings or index pages.
//
// It answers GET and HEAD, with conditional requests and ranges as [http.ServeContent] does. A HEAD reads no chunk, and a
// range reads the whole chunks that it touches. A request with more than 32 ranges gets the whole file.
//
// # Headers
//
// The handler sends an ETag, and Last-Modified unless the file's time is the placeholder of a reproducible build. It also
// passes on these headers of the origin, which your middleware may have set too:
//
//   - Content-Type, Content-Disposition and Cache-Control: the middleware's value wins. A file without a type gets the
//     type of its extension, or application/octet-stream.
//   - Content-Encoding and Content-Language: the origin's value wins. An object that is stored with gzip goes to every
//     client as it is stored, as S3 sends it.
//   - Content-Security-Policy and X-Content-Type-Options: both values are sent, so an uploader cannot weaken your policy.
//     These two come only from [HTTP] and the module blob/s3, or from your own source if it passes its context on to them.
//
// The handler logs one warning if it serves HTML or SVG without any Content-Security-Policy, unless the source is [FS] or
// [Options].Local is set. If the pages are your own, give them a policy, at the origin or in a middleware.
//
// # Errors
//
//   - 403: the origin refuses access.
//   - 404: the file does not exist, or its name is invalid.
//   - 405: the method is neither GET nor HEAD.
//   - 412 and 416: a precondition has failed, or the range is outside the file.
//   - 502: the origin has failed, and so have the retries.
//   - 503: [Cache.Open] has returned [peercache.ErrOverloaded].
//
// The cause of a 403, 502 or 503 goes to Options.Logger, and never to the client. Every error has "Cache-Control: no-store".
// The handler also deletes the lifetimes that a middleware has set for the file, in Expires, CDN-Cache-Control,
// Surrogate-Control and the like.
//
// # Downloads that fail
//
// If a file was replaced before the request, the client gets a whole file: the old one if that is in memory, and otherwise
// the new one. To ensure that, the handler checks before it sends a status that it can read the requested range, which may
// cost a request to the origin. In a cluster, it skips the check for a minute after it has sent the whole file.
//
// If a read fails during a download, the handler panics with [http.ErrAbortHandler]. The client then gets an error, also
// over HTTP/2 and behind a middleware that compresses. Without an [http.Server], as in a test with a recorder, the handler
// just returns.
//
// A middleware that recovers from panics should pass that one on, as for httputil.ReverseProxy. If a middleware
// swallows it, or gives the request a context that is not derived from the server's, each wrapper of the ResponseWriter
// needs an Unwrap method, as for [http.ResponseController], or a truncated download can look complete.
func (c *Cache) Handler() http.Handler { return c.handler }

type handler struct {
	cache   *Cache
	checker *checker
	began   time.Time
	nextLog atomic.Int64 // the time since began at which the next error is logged

	hasWarned atomic.Bool // of scripts
}

func newHandler(c *Cache) *handler {
	return &handler{cache: c, checker: newChecker(c), began: time.Now()}
}

func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) { h.answer(w, r, false) }

// answer is ServeHTTP of both handlers.
func (h *handler) answer(w http.ResponseWriter, r *http.Request, isSandboxed bool) {
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		w.Header().Set("Allow", "GET, HEAD")
		sendError(w, http.StatusMethodNotAllowed, isSandboxed)
		return
	}
	name := strings.TrimPrefix(r.URL.Path, "/")
	if strings.Count(r.Header.Get("Range"), ",") >= maxRanges { // RFC 9110, section 14.2, allows to ignore them
		r = r.Clone(r.Context())
		r.Header.Del("Range")
	}
	for opens := 1; ; opens++ {
		hasBegun, err := h.serve(w, r, name, isSandboxed)
		switch {
		case err == nil:
		case hasBegun:
			h.log(r.Context(), "blob: a download was cut", err)
			abort(w, r)
		case errors.Is(err, ErrChanged) && opens < maxOpens:
			continue
		default:
			if !errors.Is(err, fs.ErrNotExist) && checkName(name) == nil { // otherwise the mistake is the client's
				h.log(r.Context(), "blob: a file cannot be served", err)
			}
			sendError(w, statusFor(err), isSandboxed)
		}
		return
	}
}

// serve answers with the current version of a file. After an error, hasBegun says whether it has sent anything.
func (h *handler) serve(w http.ResponseWriter, r *http.Request, name string, isSandboxed bool) (hasBegun bool, err error) {
	f, err := h.cache.Open(r.Context(), name)
	if err != nil {
		return false, err
	}
	response := newResponse(w, f, h.checker, isSandboxed)
	describe(response.Header(), name, f.version)
	http.ServeContent(response, r, "", lastModified(f.Info()), f)
	if hasBegun, err = response.finish(); hasBegun && response.status < http.StatusMultipleChoices {
		h.warnOfScripts(r.Context(), name, w.Header())
	}
	return hasBegun, err
}

func (h *handler) log(ctx context.Context, message string, err error) {
	if errors.Is(ctx.Err(), context.Canceled) { // the client has gone
		return
	}
	now, next := time.Since(h.began), h.nextLog.Load()
	if int64(now) >= next && h.nextLog.CompareAndSwap(next, int64(now+logEvery)) {
		h.cache.opts.Logger.WarnContext(ctx, message, "cache", h.cache.Name(), "err", err)
	}
}

// abort makes the client see that a response is incomplete. A body that is shorter than its Content-Length does not do that:
// Chromium accepts it over HTTP/2, and a middleware that compresses drops the header.
func abort(w http.ResponseWriter, r *http.Request) {
	// This breaks the response even if a middleware swallows the panic, or has replaced the request's context. It fails if a
	// middleware hides the server's writer.
	_ = http.NewResponseController(w).SetWriteDeadline(time.Unix(1, 0))
	if r.Context().Value(http.ServerContextKey) == nil { // as in a test with a recorder, where nothing would catch the panic
		return
	}
	panic(http.ErrAbortHandler)
}

func sendError(w http.ResponseWriter, status int, isSandboxed bool) {
	if isSandboxed {
		addSandbox(w.Header(), "")
	}
	describeError(w.Header())
	http.Error(w, http.StatusText(status), status)
}

func statusFor(err error) int {
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, fs.ErrInvalid):
		return http.StatusNotFound
	case errors.Is(err, fs.ErrPermission):
		return http.StatusForbidden
	case errors.Is(err, peercache.ErrOverloaded):
		return http.StatusServiceUnavailable
	}
	return http.StatusBadGateway
}

// describe sets the headers of a version.
func describe(header http.Header, name string, v *version) {
	for _, field := range [...]struct{ key, value string }{
		{"Etag", etagOf(v)},
		{"Content-Type", typeOf(name, v)},
		{"Content-Encoding", v.Info.ContentEncoding},
		{"Content-Disposition", v.Info.ContentDisposition},
		{"Content-Language", v.Info.ContentLanguage},
		{"Cache-Control", v.Info.CacheControl},
	} {
		if field.value != "" {
			header[field.key] = []string{field.value}
		}
	}
}

// typeOf returns the Content-Type of a version. It does not look at the content, which would make a HEAD read a chunk.
func typeOf(name string, v *version) string {
	if v.Info.ContentType != "" {
		return v.Info.ContentType
	}
	return cmp.Or(mime.TypeByExtension(path.Ext(name)), "application/octet-stream")
}

// lastModified returns the zero time in place of a placeholder. The next version of the file has the same placeholder,
// so If-Modified-Since and If-Range would take it for the old one. The first second of a year may also be a true time,
// and counts as a placeholder only if the source has doubted it too.
func lastModified(info Info) time.Time {
	isDoubted := info.Guessed || strings.HasPrefix(info.Version, hashPrefix)
	if isAncient(info.ModTime) || isDoubted && isPlaceholder(info.ModTime) {
		return time.Time{}
	}
	return info.ModTime
}

// etagOf returns a strong ETag. It is the origin's own if possible, so that what a client has cached stays valid
// when it moves between the origin and this handler.
func etagOf(v *version) string {
	tag := v.Info.Version
	if len(tag) > 2 && tag[0] == '"' && tag[len(tag)-1] == '"' {
		tag = tag[1 : len(tag)-1]
	}
	isInvalid := func(r rune) bool { return r <= ' ' || r == '"' || r > '~' }
	switch {
	case tag == "":
		tag = fmt.Sprintf("%x-%x", v.Info.ModTime.Unix(), v.Info.Size)
	case strings.ContainsFunc(tag, isInvalid):
		tag = fmt.Sprintf("%x", xxh3.HashString128(tag).Bytes())
	}
	if v.Nonce != "" {
		tag += "-" + v.Nonce
	}
	return `"` + tag + `"`
}
