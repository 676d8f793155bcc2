package blob

import (
	"context"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"github.com/peercache/peercache/blob/internal/policy"
)

// This file sets the security headers of the HTTP handlers. A browser runs a script in an HTML or
// SVG file with the rights of the host that served it, so an uploaded file could attack the
// service's users (cross-site scripting). SandboxedHandler prevents that with a
// Content-Security-Policy. Both handlers also pass on the origin's own security headers.

// SandboxedHandler returns an HTTP handler for files that others have written, such as uploads. It
// responds as [Cache.Handler] does, and adds the headers "Content-Security-Policy: sandbox" and
// "X-Content-Type-Options: nosniff". Neither the origin nor a middleware that runs before this
// handler can undo that with a policy of its own. The [manual] says what the sandbox does not
// prevent.
//
// A browser then treats the files as follows, as tested with Chromium 156:
//
//   - HTML, SVG and XML are shown without running their scripts or submitting their forms, and do
//     not count as pages of your service.
//   - Images and downloads work. So do audio and video, for which the policy is "sandbox
//     allow-same-origin". That still forbids scripts.
//   - A PDF opens in the browser's viewer, in a tab or an iframe. If another browser refuses to
//     show it, send "Content-Disposition: attachment", so that the browser saves the file.
//   - Text that a page includes with <script src> does not run, unless its type is JavaScript.
//
// [manual]: https://github.com/peercache/peercache/blob/main/docs/files.md#uploads
func (c *Cache) SandboxedHandler() http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { c.handler.handle(w, r, true) })
}

// mediaType matches the content types of audio and video. It excludes anything that a browser might
// treat as markup: lists such as "video/mp4;,text/html", and types with "+xml".
var mediaType = regexp.MustCompile(`^(?i:audio|video)/[\w.-]+ *(;[^,]*|; *codecs="[\w., -]*")?$`)

// addSandbox adds the headers of SandboxedHandler for a file with the given content type.
//
// A full sandbox gives a document an opaque origin, in the browser's sense of "origin". Chromium's
// media player requests the file a second time, and cannot play it from an opaque origin. Audio and
// video therefore get allow-same-origin, which still forbids scripts and forms
// (TestHandlersInBrowser).
func addSandbox(header http.Header, contentType string) {
	sandbox := "sandbox"
	if mediaType.MatchString(contentType) {
		sandbox = "sandbox allow-same-origin"
	}
	addValue(header, policy.ContentSecurityPolicy, sandbox)
	header.Set(policy.ContentTypeOptions, "nosniff")
}

// addPolicy adds the security headers that the origin sent with a file, after the values that
// header already has. This order keeps an uploader from weakening the headers of a middleware or
// the sandbox: a browser enforces every Content-Security-Policy, but only the first
// X-Content-Type-Options.
func addPolicy(header http.Header, fromOrigin policy.Headers) {
	addValue(header, policy.ContentSecurityPolicy, fromOrigin.ContentSecurityPolicy)
	addValue(header, policy.ContentTypeOptions, fromOrigin.ContentTypeOptions)
}

// addValue appends value to the header with the given key, unless value is empty or already
// present. It never appends in place, because a middleware may share one slice between responses.
func addValue(header http.Header, key, value string) {
	if value != "" && !slices.Contains(header[key], value) {
		header[key] = append(slices.Clip(header[key]), value)
	}
}

// warnAboutScripts logs a warning if a file from a remote source was sent with headers that let its
// scripts run. sent holds the headers of the response. Each Cache logs the warning only once.
func (h *handler) warnAboutScripts(ctx context.Context, name string, sent http.Header) {
	if h.cache.opts.Local || // the source is not remote
		h.hasWarned.Load() ||
		!slices.ContainsFunc(sent["Content-Type"], mayHaveScripts) || // neither HTML nor SVG
		sent[policy.ContentSecurityPolicy] != nil { // the file has a policy
		return
	}
	if h.hasWarned.CompareAndSwap(false, true) {
		h.cache.opts.Logger.WarnContext(ctx, "blob: Handler serves HTML or SVG without a Content-Security-Policy, so its scripts run as your "+
			"service: use SandboxedHandler if others can write these files, and otherwise set a policy", "cache", h.cache.Name(), "file", name)
	}
}

// mayHaveScripts reports whether contentType is HTML, XHTML or SVG, with or without parameters.
func mayHaveScripts(contentType string) bool {
	for _, t := range [...]string{"text/html", "application/xhtml+xml", "image/svg+xml"} {
		if len(contentType) >= len(t) && strings.EqualFold(contentType[:len(t)], t) {
			return true
		}
	}
	return false
}
