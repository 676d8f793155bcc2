package blob

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/url"
	"strings"
	"syscall"

	"github.com/zeebo/xxh3"

	"github.com/peercache/peercache/blob/internal/policy"
)

const (
	// maxWithoutRanges is the largest file of a server that ignores Range. Each chunk then costs all bytes
	// before it: 8.5 times the file at this size, and 512 times at 1 GiB.
	maxWithoutRanges = 16 << 20

	// maxRedirects is that of an http.Client.
	maxRedirects = 10

	// maxDrained is how much of a body is read only to keep the connection (arbitrary).
	maxDrained = 2 * maxSmallFile
)

// HTTP returns a source of the files below a URL, such as a web server or a public bucket. It returns an error if base
// is not an http or https URL. The source is a [SmallFileSource].
//
// The source sends only GET, with Range and If-Match, and follows redirects. The query of base goes with each first
// request, and never to the target of a redirect.
//
// A nil client means [http.DefaultClient]. To sign requests, give the client a Transport that does, or use the module
// blob/s3.
//
// [http.DefaultTransport] keeps two idle connections to a host, so over HTTP/1 each burst of loads opens new ones. To
// avoid that, give the client an [http.Transport] with MaxIdleConnsPerHost set to [Options].MaxLoads. Choose less if the
// origin limits its connections, because the idle ones of all processes count against that limit.
//
// Over HTTP/2, the default transport keeps using a connection that has gone silent, so loads and their retries can fail
// for many minutes. To avoid that, set SendPingTimeout and PingTimeout in the transport's [http.HTTP2Config], such as to
// 5 seconds each.
//
// # Versions
//
// The version of a file is its strong ETag, or else its size and Last-Modified, or else a hash of its content. The manual
// says [when that is not enough]. Mirrors behind one URL must give each file the same ETag and Last-Modified. If they do
// not, reads fail with an error that names this cause.
//
// nginx and Apache make their ETags from a file's size and modification time. Such a version is guessed (see
// [Info].Guessed) while the time is under two seconds old, and always if it is a placeholder, as described at [FS]. If a
// file is replaced by one with the same size and the same time, a reader may get old chunks, or a mix:
//
//   - with a guessed version, if it opens the file before the cache has asked for the version again;
//   - until you remove the file from the cache, if the time is older and not a placeholder, if the server sends no
//     Last-Modified, or if its ETag hides that it is made of size and time.
//
// A file over 16 MiB is an error unless the server supports Range requests, and sends the size and one of these two
// headers. Smaller files need none of that, but each chunk may then cost a download of the whole file.
//
// If a server sends the current time as Last-Modified, and no strong ETag, reads fail because the file seems to have
// changed. Let the server send the real time or none, or delete that header in the Transport of client.
//
// # Missing files and directories
//
// Names follow the rules of [FS]. A file is missing if the server answers 404, 410 or 414. Status 401 and 403 are
// [fs.ErrPermission].
//
// A directory is not a file: a name does not exist if its redirects end at a path with a final slash. If the server
// reports an outage at that path, the call is retried instead. Turn directory listings off if the server sends them at a
// path without a final slash, because the source takes those for files.
//
// Some servers, such as [http.FileServer], redirect index.html to its directory, and answer there with either the page or
// a listing. The answer counts as index.html only if it has "Accept-Ranges: bytes", has up to 16 MiB, and does not begin
// like a listing of Go, nginx or Apache. Otherwise the file counts as missing.
//
// [when that is not enough]: https://github.com/peercache/peercache/blob/main/docs/files.md#when-versions-can-be-mixed
func HTTP(base string, client *http.Client) (Source, error) {
	u, err := url.Parse(base)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" {
		return nil, errors.New("blob: the base of an HTTP source must be a URL such as https://files.example.com/videos/")
	}
	return &httpSource{base: *u, client: cmp.Or(client, http.DefaultClient)}, nil
}

type httpSource struct {
	base   url.URL
	client *http.Client
}

func (s *httpSource) Stat(ctx context.Context, name string) (Info, error) {
	info, _, err := s.StatAndRead(ctx, name, 1)
	return info, err
}

// StatAndRead asks for the first bytes. A HEAD would not do: servers leave headers out of its answer, and a URL that is
// signed for GET refuses it.
func (s *httpSource) StatAndRead(ctx context.Context, name string, limit int64) (Info, []byte, error) {
	resp, err := s.get(ctx, name, rangeHeader(0, limit))
	if err != nil {
		return Info{}, nil, err
	}
	info, content, err := s.describe(ctx, name, resp, limit)
	if err != nil || resp.StatusCode != http.StatusOK || info.Size != limit {
		return info, content, err
	}
	// Some proxies send a range with status 200, and nothing else tells it from a file of just that size.
	if resp, err = s.getWhole(ctx, name); err != nil {
		return Info{}, nil, err
	}
	defer resp.Body.Close()
	whole, wholeContent, err := statWhole(resp, limit)
	if err == nil && whole.Size == limit {
		return info, content, nil
	}
	return whole, wholeContent, err
}

// describe returns the results of StatAndRead for the response to its request, and closes the body.
func (s *httpSource) describe(ctx context.Context, name string, resp answer, limit int64) (_ Info, _ []byte, err error) {
	first, size := int64(0), resp.ContentLength
	switch resp.StatusCode {
	case http.StatusOK:
	case http.StatusPartialContent:
		first, _, size = contentRange(resp.Header)
	case http.StatusRequestedRangeNotSatisfiable: // the file is empty
		size = -1
	default:
		defer drain(resp.Response)
		return Info{}, nil, newStatusError(resp.Response)
	}
	info := infoOf(resp.Header, size)
	if first != 0 || size < 0 || info.Version == "" || resp.isIndex {
		if resp.StatusCode != http.StatusOK || resp.Header.Get("Content-Range") != "" {
			drain(resp.Response)
			if resp, err = s.getWhole(ctx, name); err != nil {
				return Info{}, nil, err
			}
		}
		defer resp.Body.Close()
		policy.Report(ctx, resp.Header)
		return statWhole(resp, limit)
	}
	defer drain(resp.Response)
	policy.Report(ctx, resp.Header)
	if size > limit || resp.ContentLength >= 0 && resp.ContentLength != size { // a server may send less than the range
		return info, nil, nil
	}
	content := make([]byte, size)
	if err := readExactly(resp.Body, content, func() {}); err != nil {
		return Info{}, nil, err
	}
	return info, content, nil
}

// statWhole describes a file of which the server has not told the size or the version, or that has to be told from a
// listing. The hash is its version.
func statWhole(resp answer, limit int64) (Info, []byte, error) {
	content, err := resp.readFile()
	if err != nil {
		return Info{}, nil, err
	}
	info := infoOf(resp.Header, int64(len(content)))
	info.Version, info.Guessed = hashVersion(xxh3.Hash128(content)), false
	if info.Size > limit {
		content = nil
	}
	return info, content, nil
}

func readWhole(resp *http.Response) ([]byte, error) {
	if resp.ContentLength <= maxWithoutRanges {
		content, err := io.ReadAll(io.LimitReader(resp.Body, maxWithoutRanges+1))
		if err != nil || len(content) <= maxWithoutRanges {
			return content, err
		}
	}
	return nil, fmt.Errorf("blob: the server does not tell the size, sends neither a strong ETag nor Last-Modified, "+
		"or sends ranges without Content-Range: turn these on for files over 16 MiB: %w", errors.ErrUnsupported)
}

func (s *httpSource) ReadRange(ctx context.Context, name, version string, offset, length int64) (io.ReadCloser, error) {
	if strings.HasPrefix(version, hashPrefix) {
		return s.readRangeOfWhole(ctx, name, version, offset, length)
	}
	return openRange(offset, length, func(offset, length int64) (io.ReadCloser, int64, error) {
		return s.getRange(ctx, name, version, offset, length)
	})
}

// getRange makes one request for a range of a version. It is a [rangeRequest].
func (s *httpSource) getRange(ctx context.Context, name, version string, offset, length int64) (io.ReadCloser, int64, error) {
	header := rangeHeader(offset, length)
	if isETag(version) {
		header.Set("If-Match", version)
	}
	resp, err := s.get(ctx, name, header)
	if err != nil {
		return nil, 0, err
	}
	if err := skipTo(resp.Response, version, offset, length); err != nil {
		drain(resp.Response)
		return nil, 0, err
	}
	if first, last, _ := contentRange(resp.Header); resp.StatusCode == http.StatusPartialContent && first <= last {
		length = min(length, last-first+1)
	}
	return resp.Body, length, nil
}

// readRangeOfWhole is ReadRange for a version that is a hash.
func (s *httpSource) readRangeOfWhole(ctx context.Context, name, version string, offset, length int64) (io.ReadCloser, error) {
	resp, err := s.getWhole(ctx, name)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	content, err := resp.readFile()
	switch {
	case err != nil:
		return nil, err
	case hashVersion(xxh3.Hash128(content)) != version:
		return nil, ErrChanged
	}
	return io.NopCloser(io.NewSectionReader(bytes.NewReader(content), offset, length)), nil
}

// skipTo checks that a response has the range of the version, and skips the bytes before it. It does not rely on
// If-Match, which some servers ignore.
func skipTo(resp *http.Response, version string, offset, length int64) error {
	first, size := int64(0), resp.ContentLength
	switch resp.StatusCode {
	case http.StatusOK:
	case http.StatusPartialContent:
		if first, _, size = contentRange(resp.Header); first != offset || size < 0 {
			return fmt.Errorf("blob: the server sent the range %q, want %d bytes at offset %d", resp.Header.Get("Content-Range"), length, offset)
		}
	case http.StatusPreconditionFailed, http.StatusRequestedRangeNotSatisfiable:
		return ErrChanged
	default:
		return newStatusError(resp)
	}
	// A version is compared with the validator of its kind: Apache's ETag is weak for a second, and then strong.
	switch etag, byTime := strongETag(resp.Header), versionByTime(resp.Header, size); {
	case size < 0 || etag == "" && byTime == "":
		return fmt.Errorf("blob: the server's answer lacks the size or the version that its first had (Content-Encoding %q): it must send files as they are",
			resp.Header.Get("Content-Encoding"))
	case version != etag && version != byTime:
		return ErrChanged
	case resp.StatusCode == http.StatusOK && size > maxWithoutRanges:
		return fmt.Errorf("blob: the server ignores Range, and the file has %d bytes: turn ranges on for files over 16 MiB: %w", size, errors.ErrUnsupported)
	}
	_, err := io.CopyN(io.Discard, resp.Body, offset-first)
	return err
}

// getWhole returns a response with status 200.
func (s *httpSource) getWhole(ctx context.Context, name string) (answer, error) {
	resp, err := s.get(ctx, name, http.Header{})
	if err == nil && resp.StatusCode != http.StatusOK {
		defer drain(resp.Response)
		return answer{}, newStatusError(resp.Response)
	}
	return resp, err
}

// get requests a file and follows redirects. If they end at a directory, the error is [fs.ErrNotExist], unless the server
// fails there.
func (s *httpSource) get(ctx context.Context, name string, header http.Header) (answer, error) {
	if !isInside(name) {
		return answer{}, fs.ErrNotExist
	}
	u := s.base
	u.RawPath = strings.TrimSuffix(u.EscapedPath(), "/") + "/" + escape(name)
	u.Path, _ = url.PathUnescape(u.RawPath) // it was just escaped
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, u.String(), http.NoBody)
	if err != nil {
		return answer{}, err
	}
	req.Header = header
	req.Header.Set("Accept-Encoding", "identity") // sizes and ranges must be those of the file
	client, reached := *s.client, atFile
	client.CheckRedirect = func(next *http.Request, via []*http.Request) error {
		err := s.checkRedirect(next, via)
		if err == nil {
			reached = destinationOf(via[len(via)-1].URL, next.URL)
		}
		return err
	}
	resp, err := client.Do(req)
	if failed, ok := errors.AsType[*url.Error](err); ok {
		err = failed.Err // without the URL, whose query may have a signature
	}
	if err != nil {
		return answer{}, transportError(u.Host, err)
	}
	if last := resp.Request; last != nil && last.Response != nil && last.Response.Request != nil {
		reached = destinationOf(last.Response.Request.URL, last.URL) // the transport may have followed redirects itself
	}
	if reached == atDirectory && !usuallyPasses(newStatusError(resp)) { // a page that reports an outage says nothing of the file
		drain(resp)
		return answer{}, fs.ErrNotExist
	}
	if isPartDespiteStatusOK(resp) {
		resp.StatusCode = http.StatusPartialContent
	}
	resp.Body = transportBody{resp.Body, u.Host}
	return answer{resp, reached == atIndex}, nil
}

// isPartDespiteStatusOK reports whether a response has status 200, although its headers show that it has only a part of the file.
// Content-Range alone does not show that: a server may repeat the request's range there, and send the whole file.
func isPartDespiteStatusOK(resp *http.Response) bool {
	first, last, size := contentRange(resp.Header)
	return resp.StatusCode == http.StatusOK && resp.ContentLength == last-first+1 && resp.ContentLength < size
}

// transportError returns the error for a request or a body that has failed. It is a [net.Error], so that the call is
// retried like any broken connection: the errors of HTTP/2, such as a reset stream, have no type that would tell.
func transportError(host string, err error) error {
	// A missing socket, or a connection that a firewall forbids, must not be taken for a missing or forbidden file.
	if _, isOfSystem := errors.AsType[syscall.Errno](err); isOfSystem && isFinal(err) {
		err = errors.New(err.Error())
	}
	return fmt.Errorf("blob: %w", &url.Error{Op: http.MethodGet, URL: host, Err: notEOF(err)})
}

// A transportBody is the body of a response, whose errors are those of transportError.
type transportBody struct {
	io.ReadCloser
	host string
}

func (b transportBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err != nil && err != io.EOF { //nolint:errorlint // only io.EOF itself is the end of the body
		err = transportError(b.host, err)
	}
	return n, err
}

// checkRedirect removes the Referer, which has the query of the base.
func (s *httpSource) checkRedirect(req *http.Request, via []*http.Request) error {
	req.Header.Del("Referer")
	switch {
	case s.client.CheckRedirect != nil:
		return s.client.CheckRedirect(req, via)
	case len(via) >= maxRedirects:
		return fmt.Errorf("stopped after %d redirects", maxRedirects)
	}
	return nil
}

// escape escapes all bytes of a name but the slash and those that RFC 3986 calls unreserved. Signatures for S3 need
// that, S3 takes a plus for a space, and some servers take "..;" for "..".
func escape(name string) string {
	return strings.ReplaceAll(strings.ReplaceAll(url.QueryEscape(name), "+", "%20"), "%2F", "/")
}

func rangeHeader(offset, length int64) http.Header {
	return http.Header{"Range": {fmt.Sprintf("bytes=%d-%d", offset, offset+length-1)}}
}

// drain closes the body of a response. It reads a short one first, so that the connection can be used again.
func drain(resp *http.Response) {
	if 0 < resp.ContentLength && resp.ContentLength <= maxDrained {
		_, _ = io.Copy(io.Discard, resp.Body) // an error only costs the connection
	}
	resp.Body.Close()
}
