// Package status shows a whole cluster on one web page, which any of its processes can serve:
//
//	mux.Handle("/debug/peercache/", status.Handler(node, nil))
//
// The process that serves the page collects the statistics of its peers over their existing connections, so you need to
// reach only one process. [The guide] says how to read the page.
//
// The page has no login, so protect it as you would net/http/pprof.
//
// # The verdict
//
// The page judges about the last 10 seconds. If a loader was called fewer than 20 times in that period, the page judges
// its last 20 calls. It ignores calls that are older than both a minute and ErrorTTL. The thresholds are:
//
//   - Loads fail if over 5 % of them do. One or two failures count only if no load succeeds.
//   - If loads keep failing in one process and succeed in the others, the page marks that process in the panel
//     "Processes", and judges the origin by the healthy processes alone.
//   - The origin is slow if the median of three loads or more is far longer than usual. The fewer the loads, the more
//     of them must be that slow: all of 3, or 15 of 20.
//   - Loads are far slower in a process if nearly all of its last 20 calls are far slower than in the other processes.
//     Just after a slow origin has recovered, the page may name a process that has loaded little since.
//   - A former member still serves if it was dropped over 3 seconds ago, and still reaches its peers.
//   - Removes or Sets have just failed if the PartialErrors of a process have grown within the last 5 seconds. Processes
//     that run v0.11.0 or earlier do not report that.
//   - A warning from the logs counts for 90 seconds. "Loads keep failing in this process" does not count.
//
// # JSON API
//
// The page answers in JSON if the request has "Accept: application/json", or format=json in its query. Durations are in
// nanoseconds. Later versions may add fields, but will not rename or remove any.
//
//	GET                      returns the state of the cluster
//	GET ?cache=C&key=K       looks up a key
//	POST cache=C&key=K       removes keys; key may be repeated
//	POST cache=C&prefix=P    removes the keys that begin with P
//	POST cache=C&clear=all   removes all keys
//	POST cache=C&verify=K    verifies a key
//
// A POST has its parameters in the body, as a form. Errors are plain text, with one of these statuses:
//
//   - 400: wrong parameters, or a removal that no typed key can match.
//   - 403: a lookup without [Options].ShowKeys, or a POST without Options.Actions or from another site.
//   - 404: the cache is unknown.
//
// # The cluster in JSON
//
//   - OK, Verdict: whether there are no problems, and the verdict as text.
//   - Problems: all problems, the worst first.
//   - Self: the URL of the process that answers.
//   - Nodes: the processes, as described below.
//   - Freshness: for each cache that VerifyEvery has checked, Cache, the sums of Verified, Mismatches and Unstable since
//     the processes started, and Summary (a sentence). With ShowKeys, Keys has up to 20 of the latest mismatches.
//   - HotKeys: with ShowKeys, up to ten keys for each cache, estimated from samples. Each has Cache, Key (with invalid
//     UTF-8 replaced), PerSecond, and Share (of the requests that memory answers, 0 to 1).
//
// Each element of Nodes has:
//
//   - URL, Zone, Share: its identity, its zone, and its share of all keys, 0 to 1.
//   - State: "joining", "active", "leaving" or "failed". The process that answers may also have "not joined", "left", or
//     "no node" with the URL "this process".
//   - FailedFor: the time since it was found dead.
//   - Error: why it did not answer. The fields below are then empty.
//   - Took: how long its answer took.
//   - Boot, Age: a text that changes with each start, and the time since then.
//   - NotAsked: the URLs of peers that it does not ask for keys now, because requests to them failed.
//   - Unacknowledged: the invalidations that peers have not acknowledged, as Peer, the number of Invalidations, and For
//     how long.
//   - StillAwaited: the URLs of former members that still serve, so that its Removes wait for them.
//   - Events: the last ten lines of its log at level Info and above, as Ago, Text and Warning.
//   - Stats: the fields of [peercache.NodeStats].
//   - Caches: for each cache its Name, as Stats the fields of [peercache.Stats], its Version if it has one, and NoLoader
//     if it has no loader.
//
// # A key in JSON
//
// The answer has Cache, Key and Processes, the owner first. Each process has:
//
//   - URL, Role: its identity, and "owner", "replica" or an empty text.
//   - Error: why it did not answer.
//   - Found: whether it holds an entry.
//   - Copy: whether that entry is a local copy of another process's entry.
//   - NotFound: whether the entry says that the key has no value.
//   - TTL: the time that remains; 0 or less if the value is stale. For a local copy, it is the time until the copy ends
//     or is next compared with the owner's entry, so the copy may be served for much longer.
//   - Bytes: the size of the serialized value.
//   - Differs: whether the value differs from the first value of the same type in the list.
//
// # A removal in JSON
//
// The answer has Cache and Done. If some processes have not acknowledged in time, the status is 202, Done is false, and
// Unacknowledged has their errors by URL.
//
// # A verification in JSON
//
// Each process that holds the key, even as a local copy, loads it once more and compares the two values. That changes no
// entry, and needs no VerifyEvery.
//
// The answer has Cache, Result, Summary (a sentence), Processes and, with ShowKeys, Key. Each process has its URL, Role
// and Result. Processes that were found dead are left out. The overall Result is the first in this list that any process
// has:
//
//   - "differs": the origin has a different value. That is normal while a writer is about to call Remove, and within
//     OriginLag.
//   - "error": the process's Error says why. It does not answer, its load fails or takes over 5 seconds, or its release
//     cannot verify.
//   - "equal": the origin has the same value.
//   - "not cached": the process has no entry, or an expired one, and has loaded nothing.
//
// [The guide]: https://github.com/peercache/peercache/blob/main/docs/status.md
package status

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/internal/report"
	"github.com/peercache/peercache/internal/wire"
)

// Options configure the page. A nil *Options and the zero value mean the defaults.
type Options struct {
	// Actions lets users of the page remove keys, clear caches, and compare a key with the origin. These actions need a
	// POST, and are refused if a browser sends them from a page of another site. Default false.
	//
	// The result of a comparison has the loader's errors, with whatever they quote.
	Actions bool

	// ShowKeys shows the most requested keys, and the keys whose values differed from the origin. It also lets users
	// look up a key: which processes hold it, for how long, and whether their values are equal. Default false, because
	// keys may contain personal data or secrets.
	//
	// A key that is looked up is part of the URL, so it may appear in the logs of a proxy. To look up, verify or remove
	// [a long key], enter the whole key.
	//
	// [a long key]: https://github.com/peercache/peercache/blob/main/docs/keys.md#long-keys-and-secret-keys
	ShowKeys bool
}

// maxForm bounds the body of a POST: some hundred keys of 1 KiB, or twenty of the greatest length.
const maxForm = 1 << 20

// Handler returns the handler that serves the status page of n's cluster. It works at any path, and also before the
// node has joined and after it has left. opts may be nil.
//
// An open page updates itself every 2 seconds, and a tab in the background every 30 seconds at most. A closed page
// costs nothing. The handler asks the peers at most once a second, however many pages are open, and waits 2 seconds for
// their answers. A panel stops updating while text in it is selected, so that the text can be copied. The verdict is
// always updated.
//
// If your login needs a password or a token in the address, as in ?token=T, the page's script keeps it in updates, links
// and forms. The parameters cache, key and format belong to the page.
//
// A reverse proxy has to pass on the Host header. Otherwise, over plain HTTP, the page takes its own forms for
// cross-origin requests, and answers them with status 403.
//
// The panel "Removals" names the open caches of this process that have no node, unless n has a cache of the same name.
// They do not count as a problem, because a cache may be local on purpose, and the JSON leaves them out.
//
// If n is nil, as in local development, the page shows the open caches of this process that have no node, and all its
// actions work. If several of those caches have the same name, the page shows and changes only the newest.
func Handler(n *peercache.Node, opts *Options) http.Handler {
	h, self := &handler{node: n, source: report.WithoutNode}, report.ThisProcess
	if n != nil {
		h.source, self = report.Of(n), n.Self().URL
	}
	if opts != nil {
		h.opts = *opts
	}
	h.observer = newObserver(h.source, self, h.opts.ShowKeys)
	return http.NewCrossOriginProtection().Handler(h)
}

type handler struct {
	node     *peercache.Node // may be nil
	source   report.Source
	opts     Options
	observer *observer
}

// A fault is an answer other than 200, with a text for people.
type fault struct {
	status int
	text   string
}

func (f *fault) Error() string { return f.text }

func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	header := w.Header()
	header.Set("Cache-Control", "no-store")
	header.Set("X-Content-Type-Options", "nosniff")
	header.Set("Referrer-Policy", "same-origin") // the address may have a key; same-origin, so that a POST has an Origin
	header.Add("Vary", "Accept")
	a, err := h.answer(w, r)
	if err != nil {
		status := http.StatusInternalServerError
		if f, ok := errors.AsType[*fault](err); ok {
			status = f.status
		}
		http.Error(w, err.Error(), status)
		return
	}
	status := http.StatusOK
	if a.Removal != nil && !a.Removal.Done {
		status = http.StatusAccepted
	}
	if !wantsJSON(r) {
		h.writePage(w, status, a)
		return
	}
	var v any = a.cluster
	switch {
	case a.Verification != nil:
		v = a.Verification
	case a.Removal != nil:
		v = a.Removal
	case a.Key != nil:
		v = a.Key
	}
	header.Set("Content-Type", "application/json")
	w.WriteHeader(status)
	out := json.NewEncoder(w)
	out.SetIndent("", "  ")
	_ = out.Encode(v) // fails only if the client has disconnected
}

// wantsJSON reports whether a request comes from a program.
func wantsJSON(r *http.Request) bool {
	if format := r.URL.Query().Get("format"); format != "" {
		return format == "json"
	}
	accept := strings.Join(r.Header.Values("Accept"), ",")
	return strings.Contains(accept, "application/json") && !strings.Contains(accept, "text/html")
}

// An answer has the cluster, and the key, the removal or the verification of the request.
type answer struct {
	cluster      *cluster
	Key          *key
	Removal      *removal
	Verification *verification
}

func (h *handler) answer(w http.ResponseWriter, r *http.Request) (a answer, err error) {
	switch r.Method {
	case http.MethodGet, http.MethodHead:
		if q := r.URL.Query(); q.Has("key") {
			a.Key, err = h.lookUp(r.Context(), q.Get("cache"), q.Get("key"))
		}
	case http.MethodPost:
		a, err = h.act(w, r)
	default:
		w.Header().Set("Allow", "GET, HEAD, POST")
		err = &fault{http.StatusMethodNotAllowed, "this page answers GET and POST"}
	}
	if err != nil || wantsJSON(r) && (a.Key != nil || a.Removal != nil || a.Verification != nil) {
		return a, err
	}
	a.cluster, err = h.observer.observe(r.Context())
	return a, err
}

// caches returns the caches of this process, by name.
func (h *handler) caches() (all []report.Cache) {
	if h.node == nil {
		return report.WithoutNode.Caches()
	}
	for c := range h.node.Caches() {
		all = append(all, c)
	}
	return all
}

// cache returns the cache with a name.
func (h *handler) cache(name string) (report.Cache, error) {
	var names []string
	for _, c := range h.caches() {
		if c.Name() == name {
			return c, nil
		}
		names = append(names, c.Name())
	}
	return nil, &fault{http.StatusNotFound, fmt.Sprintf("there is no cache %q in this process, only %q", name, names)}
}

// act does the action of a POST.
func (h *handler) act(w http.ResponseWriter, r *http.Request) (a answer, err error) {
	if !h.opts.Actions {
		return a, &fault{http.StatusForbidden, "this page is read only: the program has not set status.Options.Actions"}
	}
	r.Body = http.MaxBytesReader(w, r.Body, maxForm)
	if err := r.ParseForm(); err != nil {
		return a, &fault{http.StatusBadRequest, err.Error()}
	}
	form := r.PostForm
	c, err := h.cache(form.Get("cache"))
	if err != nil {
		return a, err
	}
	// The key to verify is not in "key": the page of v0.1.0 would remove it.
	switch keys := form["verify"]; {
	case len(keys) == 0:
		a.Removal, err = remove(r.Context(), c, form)
	case len(keys) > 1 || slices.ContainsFunc([]string{"key", "prefix", "clear"}, form.Has):
		err = &fault{http.StatusBadRequest, "verify takes one key, and no key, prefix or clear beside it"}
	default:
		a.Verification, err = h.verify(r.Context(), c.Name(), keys[0])
	}
	return a, err
}

// A removal is the answer to a POST that removes.
type removal struct {
	Cache          string
	Done           bool              // all processes have acknowledged
	Unacknowledged map[string]string `json:",omitempty"` // the error of each process that has not, by URL; delivery continues
}

func remove(ctx context.Context, c report.Cache, form url.Values) (*removal, error) {
	var err error
	switch keys, prefix, clearing := form["key"], form.Get("prefix"), form.Get("clear") == "all"; {
	case len(keys) > 0 && prefix == "" && !clearing:
		err = c.Remove(ctx, keys...)
	case len(keys) == 0 && prefix != "" && !clearing:
		err = c.RemovePrefix(ctx, prefix)
	case len(keys) == 0 && prefix == "" && clearing:
		err = c.Clear(ctx)
	default:
		return nil, &fault{http.StatusBadRequest, "the form needs one of key, prefix, clear=all, and verify"}
	}
	done := &removal{Cache: c.Name(), Done: err == nil}
	partial, ok := errors.AsType[*peercache.PartialError](err)
	if err != nil && !ok || errors.Is(err, peercache.ErrInvalidKey) { // an error can be both partial and about a key
		return nil, &fault{http.StatusBadRequest, err.Error()}
	}
	if ok {
		done.Unacknowledged = make(map[string]string)
		for peer, err := range partial.Peers {
			done.Unacknowledged[peer] = reason(err)
		}
	}
	return done, nil
}

// Peers returns the processes that have not acknowledged, for the page.
func (r *removal) Peers() []string { return slices.Sorted(maps.Keys(r.Unacknowledged)) }

// A key says which processes hold a key.
type key struct {
	Cache     string
	Key       string // shortened if it is long
	Processes []holder
	types     int // of the values that are held
}

// A holder is a process that is asked for a key.
type holder struct {
	URL     string
	Role    string // "owner", "replica", or "" if it holds copies only
	Error   string `json:",omitempty"` // why it did not answer
	Differs bool   // it holds another value than the first process that holds one of its type
	report.Held
}

func (h *handler) lookUp(ctx context.Context, cache, name string) (*key, error) {
	if !h.opts.ShowKeys {
		return nil, &fault{http.StatusForbidden, "this page shows no keys: the program has not set status.Options.ShowKeys"}
	}
	if err := checkKey(name); err != nil {
		return nil, err
	}
	if _, err := h.cache(cache); err != nil {
		return nil, err
	}
	k := &key{Cache: cache, Key: wire.Shorten(name)}
	owners := h.source.Owners(cache, name)
	members := h.source.Members()
	sortOwnersFirst(members, owners)
	k.Processes = make([]holder, len(members))
	askAll(ctx, h.source, members, report.Question{Cache: cache, Key: name}, func(i int, parts [][]byte, err error) {
		p := holder{URL: members[i].URL, Role: role(members[i].URL, owners)}
		if err == nil {
			err = decode(parts, 0, &p.Held)
		}
		if err != nil {
			p.Error = reason(err)
		}
		k.Processes[i] = p
	})
	k.compare()
	return k, nil
}

func checkKey(name string) error {
	if name == "" || len(name) > wire.MaxLongKey {
		return &fault{http.StatusBadRequest, fmt.Sprintf("the key has %d bytes: keys have 1 to %d bytes", len(name), wire.MaxLongKey)}
	}
	return nil
}

// sortOwnersFirst puts the owner of a key first, and then its replicas.
func sortOwnersFirst(members []report.Member, owners []string) {
	rank := func(m report.Member) int {
		if i := slices.Index(owners, m.URL); i >= 0 {
			return i
		}
		return len(owners)
	}
	slices.SortStableFunc(members, func(a, b report.Member) int { return rank(a) - rank(b) })
}

// role returns the Role of a holder.
func role(process string, owners []string) string {
	switch slices.Index(owners, process) {
	case -1:
		return ""
	case 0:
		return "owner"
	default:
		return "replica"
	}
}

// compare finds the processes that hold another value than the first holder of their type. Other types
// cannot be compared: during a deploy, both versions of a program encode the same value differently.
func (k *key) compare() {
	firsts := make(map[uint64]report.Held)
	for i := range k.Processes {
		p := &k.Processes[i]
		first, seen := firsts[p.Type]
		if p.Found && !seen {
			firsts[p.Type] = p.Held
		}
		p.Differs = p.Found && seen && (p.Digest != first.Digest || p.NotFound != first.NotFound)
		p.Type, p.Digest = 0, 0 // a digest would tell which of a few values it is
	}
	k.types = len(firsts)
}

// Summary says in a sentence or two what the table means.
func (k *key) Summary() string {
	var holders, different, silent []string
	for _, p := range k.Processes {
		switch {
		case p.Error != "":
			silent = append(silent, p.URL)
		case p.Differs:
			different = append(different, p.URL)
		}
		if p.Found {
			holders = append(holders, p.URL)
		}
	}
	text := ""
	switch {
	case len(different) > 0:
		text = fmt.Sprintf("%s than %s. A Remove replaces all.", subject(different, "holds another value", "hold another value"), host(holders[0]))
	case len(holders) == 0:
		text = "No process holds it: the next Get loads it."
	case len(holders) == 1:
		text = "One process holds it."
	case k.types > 1:
		text = fmt.Sprintf("%d processes hold it, with the same value in each of %d types, as during a deploy.", len(holders), k.types)
	default:
		text = fmt.Sprintf("%d processes hold it, all with the same value.", len(holders))
	}
	if len(different) == 0 && len(holders) > 0 {
		text += " If the origin has another one, it has changed without a Set or Remove."
	}
	if len(silent) > 0 {
		text += fmt.Sprintf(" %s, and may hold an older value.", subject(silent, "does not respond", "do not respond"))
	}
	return text
}
