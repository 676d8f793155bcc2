package blob_test

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/fstest"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/blob"
)

func wantNoFile(t *testing.T, c *blob.Cache, names ...string) {
	t.Helper()
	for _, name := range names {
		if got, err := readAll(t, c, name); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s: read %.80q, error %v; want ErrNotExist", name, got, err)
		}
	}
}

// withRanges answers Range for all that a handler sends, as a CDN does.
func withRanges(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		whole, plain := httptest.NewRecorder(), r.Clone(r.Context())
		plain.Header = nil
		next.ServeHTTP(whole, plain)
		if whole.Code != http.StatusOK {
			next.ServeHTTP(w, r)
			return
		}
		http.ServeContent(w, r, "", lastYear, bytes.NewReader(whole.Body.Bytes()))
	})
}

func TestDirectoryOfWebServerIsNoFile(t *testing.T) {
	for _, modified := range []time.Time{lastYear, {}} {
		files := fstest.MapFS{
			"uploads/secret.pdf": {Data: content(1, 10), ModTime: modified},
			"empty":              {Mode: fs.ModeDir},
			"odd/index.html/f":   {},
			"site/index.html":    {Data: content(2, 250), ModTime: modified},
			"blank/index.html":   {ModTime: modified},
		}
		mux := http.NewServeMux()
		mux.Handle("/", http.FileServerFS(files))
		mux.Handle("/forbidden/", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) }))
		for from, to := range map[string]string{
			"/signed": "/uploads/?signature=1", "/twice": "/uploads", "/root": "http://other.test", "/to-index": "/uploads/index.html",
			"/moved/index.html": "/uploads/", "/home": "/site/index.html", "/latest/": "/uploads/secret.pdf",
		} {
			mux.Handle(from, http.RedirectHandler(to, http.StatusFound))
		}
		for name, server := range map[string]http.Handler{"plain": mux, "behind a CDN": withRanges(mux)} {
			t.Run(fmt.Sprint(name, "/", modified.Year()), func(t *testing.T) {
				src := sourceAt(t, web(server.ServeHTTP))
				for _, src := range []blob.Source{src, struct{ blob.Source }{src}} { // with StatAndRead, and with Stat
					c := blob.New("files", src, &blob.Options{ChunkSize: 100})
					wantNoFile(t, c, "uploads", "uploads/", "uploads/index.html", "index.html", "empty", "empty/index.html", "odd/index.html",
						"site", "forbidden", "signed", "twice", "root", "to-index", "moved/index.html")
					wantFile(t, c, "site/index.html", content(2, 250))
					wantFile(t, c, "home", content(2, 250))
					wantFile(t, c, "blank/index.html", nil)
					wantFile(t, c, "latest", content(1, 10))
				}
			})
		}
	}
}

func TestIndexPageThatBecomesListingHasChanged(t *testing.T) {
	files := fstest.MapFS{"index.html": {Data: content(1, 250)}, strings.Repeat("n", 200): {}}
	c := blob.New("files", sourceAt(t, web(http.FileServerFS(files).ServeHTTP)), &blob.Options{ChunkSize: 100})
	f := open(t, c, "index.html")
	delete(files, "index.html")
	if n, err := f.Read(make([]byte, 100)); !errors.Is(err, blob.ErrChanged) {
		t.Errorf("Read() = %d, %v, want ErrChanged", n, err)
	}
}

func TestDirectoryOfNginxIsNoFile(t *testing.T) {
	t.Parallel()
	dir, source := startNginx(t, `
		autoindex on;
		if ($request_uri ~ ^(.*/)index\.html$) { return 301 $1; }
		location /json/   { autoindex_format json; }
		location /closed/ { autoindex off; }
		location /cdn/    { proxy_pass http://$server_addr:$server_port/uploads/; proxy_force_ranges on; }`)
	for _, name := range []string{"uploads", "json", "closed"} {
		write(t, filepath.Join(dir, name, "secret.pdf"), 1, 10)
	}
	c := blob.New("files", source(""), nil)
	wantNoFile(t, c, "uploads", "closed", "uploads/index.html", "json/index.html", "cdn/index.html")
	wantFile(t, c, "site/index.html", write(t, filepath.Join(dir, "site", "index.html"), 1, 100_000))
}

// A wrappedClient is a transport that follows redirects itself, as those of libraries for retries do.
type wrappedClient struct{ *http.Client }

func (c wrappedClient) RoundTrip(r *http.Request) (*http.Response, error) { return c.Do(r) }

func TestDirectoryIsNoFileIfTransportFollowsRedirects(t *testing.T) {
	server := httptest.NewServer(http.FileServerFS(fstest.MapFS{"uploads/secret.pdf": {}, "site/index.html": {Data: content(1, 250)}}))
	defer server.Close()
	src, err := blob.HTTP(server.URL, &http.Client{Transport: wrappedClient{server.Client()}})
	must(t, err)
	c := blob.New("files", src, nil)
	wantNoFile(t, c, "uploads", "uploads/index.html", "site")
	wantFile(t, c, "site/index.html", content(1, 250))
}

func TestRedirectToPageOfOutageKeepsStaleFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isDown atomic.Bool
		c := blob.New("files", sourceAt(t, web(func(w http.ResponseWriter, r *http.Request) {
			switch {
			case r.URL.Path == "/maintenance/":
				w.WriteHeader(http.StatusServiceUnavailable)
			case isDown.Load():
				http.Redirect(w, r, "/maintenance/", http.StatusFound)
			default:
				likeNginx(w, r, lastYear, content(1, 250))
			}
		})), &blob.Options{TTL: time.Second, StaleFor: time.Hour})
		defer c.Close()
		for range 3 {
			wantFile(t, c, "f", content(1, 250))
			isDown.Store(true)
			time.Sleep(time.Minute)
		}
	})
}

func TestIndexPageThatIsTooLargeToCheckIsNoFile(t *testing.T) {
	files := fstest.MapFS{"index.html": {Data: content(1, 16*mib+1), ModTime: lastYear}}
	wantNoFile(t, blob.New("files", sourceAt(t, web(http.FileServerFS(files).ServeHTTP)), nil), "index.html")
}
