package blob

import (
	"context"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/peercache/peercache/blob/internal/policy"
)

// SandboxedHandler returns a handler for files that others have written, such as uploads. It answers as [Cache.Handler]
// does, and adds "Content-Security-Policy: sandbox" and "X-Content-Type-Options: nosniff". No policy of the origin or
// of a middleware before this handler can undo that. The [manual] says what the sandbox does not prevent.
//
// A browser then treats the files as follows, as tested with Chromium 156:
//
//   - HTML, SVG and XML are shown without running their scripts or submitting their forms, and do not count as pages of your service.
//   - Images and downloads work. So do audio and video, in your pages and in a tab of their own. Their policy is
//     "sandbox allow-same-origin", which the player needs, and which still forbids scripts.
//   - A PDF opens in the browser's viewer, in a tab or an iframe.
//   - Text that a page includes with <script src> does not run, unless its type is JavaScript.
//
// [manual]: https://github.com/peercache/peercache/blob/main/docs/files.md#uploads
func (c *Cache) SandboxedHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { c.handler.answer(w, r, true) })
}

// mediaType matches the types of audio and video, but none that a browser might take for markup: no list such as
// "video/mp4;,text/html", and no "+xml".
var mediaType = regexp.MustCompile(`^(?i:audio|video)/[\w.-]+ *(;[^,]*|; *codecs="[\w., -]*")?$`)

// addSandbox adds the headers of SandboxedHandler for a file of a type.
//
// Audio and video keep their origin. Chromium's player requests the file again, and cannot play it from the opaque origin of
// a full sandbox. Scripts and forms stay forbidden (TestHandlersInBrowser).
func addSandbox(header http.Header, contentType string) {
	sandbox := "sandbox"
	if mediaType.MatchString(contentType) {
		sandbox = "sandbox allow-same-origin"
	}
	addValue(header, policy.ContentSecurityPolicy, sandbox)
	header.Set(policy.ContentTypeOptions, "nosniff")
}

// addPolicy adds the origin's headers after those of a middleware. So an uploader cannot weaken them: a browser enforces every
// Content-Security-Policy, and only the first X-Content-Type-Options.
func addPolicy(header http.Header, ofOrigin policy.Headers) {
	addValue(header, policy.ContentSecurityPolicy, ofOrigin.ContentSecurityPolicy)
	addValue(header, policy.ContentTypeOptions, ofOrigin.ContentTypeOptions)
}

// addValue adds a value that is neither empty nor there already. A middleware may share its slice between responses.
func addValue(header http.Header, key, value string) {
	if value != "" && !slices.Contains(header[key], value) {
		header[key] = append(slices.Clip(header[key]), value)
	}
}

// warnOfScripts logs, once, that a file from a remote source was sent with a header that lets its scripts run.
func (h *handler) warnOfScripts(ctx context.Context, name string, sent http.Header) {
	if h.cache.opts.Local || h.hasWarned.Load() || !slices.ContainsFunc(sent["Content-Type"], mayHaveScripts) || sent[policy.ContentSecurityPolicy] != nil {
		return
	}
	if h.hasWarned.CompareAndSwap(false, true) {
		h.cache.opts.Logger.WarnContext(ctx, "blob: Handler serves HTML or SVG without a Content-Security-Policy, so its scripts run as your "+
			"service: use SandboxedHandler if others can write these files, and otherwise set a policy", "cache", h.cache.Name(), "file", name)
	}
}

// mayHaveScripts reports whether a Content-Type is that of HTML or SVG.
func mayHaveScripts(contentType string) bool {
	for _, t := range [...]string{"text/html", "application/xhtml+xml", "image/svg+xml"} {
		if len(contentType) >= len(t) && strings.EqualFold(contentType[:len(t)], t) {
			return true
		}
	}
	return false
}
