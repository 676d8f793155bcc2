package blob

import (
	"io/fs"
	"net/http"
	"net/url"
	"regexp"
	"strings"
)

// A web server redirects the name of a directory to that name with a slash, and may then list the files. Those names may be
// secrets, so the end of the redirects is checked, and not only the name that was asked for.

// A destination is where the redirects of a request have led.
type destination int

const (
	atFile      destination = iota
	atDirectory             // a path that ends in a slash

	// atIndex is the directory of an index.html that was asked for. An http.FileServer sends such a request there whether or
	// not the page exists, and then answers with either the page or a listing.
	atIndex
)

// destinationOf returns where a redirect leads.
func destinationOf(from, to *url.URL) destination {
	switch {
	case to.Path != "" && !strings.HasSuffix(to.Path, "/"):
		return atFile
	case to.Path != "" && from.Path == to.Path+"index.html":
		return atIndex
	}
	return atDirectory
}

// listingStart matches the listings of http.FileServer, and those of nginx, Apache and the servers that imitate them. It
// looks at listingStartBytes, which covers their headers.
var listingStart = regexp.MustCompile(`^(<!doctype html>\n<meta name="viewport"[^>]*>\n)?<pre>\n(<a href=|</pre>)|<title>(Index of|Directory listing for) /`)

const listingStartBytes = 512

// An answer is the last response to a request of an HTTP source.
type answer struct {
	*http.Response
	isIndex bool // it comes from the destination atIndex, and may be a listing
}

// readFile returns the body of an answer with status 200, or [fs.ErrNotExist] if that may be a listing. Servers offer ranges
// only of real files. But a CDN in front of them offers ranges of anything, so the content counts too.
func (a answer) readFile() ([]byte, error) {
	if a.isIndex && (a.Header.Get("Accept-Ranges") != "bytes" || a.ContentLength > maxWithoutRanges) {
		return nil, fs.ErrNotExist
	}
	content, err := readWhole(a.Response)
	if err == nil && a.isIndex && listingStart.Match(content[:min(len(content), listingStartBytes)]) {
		return nil, fs.ErrNotExist
	}
	return content, err
}
