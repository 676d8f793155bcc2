package status

import (
	"cmp"
	"crypto/sha256"
	_ "embed"
	"encoding/base64"
	"fmt"
	"html/template"
	"maps"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/peercache/peercache/internal/report"
	"github.com/peercache/peercache/internal/wire"
)

// The page is complete without its script, which only replaces the parts marked data-live by newer ones.

var (
	//go:embed page.html
	pageHTML string
	//go:embed page.css
	pageCSS string
	//go:embed page.js
	pageJS string

	page = template.Must(template.New("page").Funcs(template.FuncMap{
		"age": age, "count": count, "host": host, "percent": percent, "rate": rate, "size": size,
		"shortened": wire.IsShortened,
	}).Parse(pageHTML))

	// policy allows this script, this style, and requests to the page itself.
	policy = fmt.Sprintf("default-src 'none'; script-src %s; style-src %s; img-src data:; connect-src 'self'; "+
		"form-action 'self'; base-uri 'none'; frame-ancestors 'none'", hash(pageJS), hash(pageCSS))
)

func hash(text string) string {
	sum := sha256.Sum256([]byte(text))
	return "'sha256-" + base64.StdEncoding.EncodeToString(sum[:]) + "'"
}

func (h *handler) writePage(w http.ResponseWriter, status int, a answer) {
	var names []string
	for _, c := range h.caches() {
		names = append(names, c.Name())
	}
	var clusterName string
	if h.node != nil {
		clusterName = h.node.Cluster()
	}
	var b strings.Builder
	if err := page.Execute(&b, view{
		cluster: a.cluster, ClusterName: clusterName, Options: h.opts, Script: template.JS(pageJS), Style: template.CSS(pageCSS),
		Key: a.Key, Removal: a.Removal, Verification: a.Verification, Names: names, Unshared: unsharedCaches(names),
	}); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Security-Policy", policy)
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(status)
	_, _ = w.Write([]byte(b.String())) // fails only if the client has disconnected
}

// unsharedCaches lists the caches of this process that have no node, or returns "". It skips the names that the page shows anyway:
// all of them in a process without a node, and the local cache that package blob keeps under the name of its shared cache.
func unsharedCaches(shown []string) string {
	const most = 20 // arbitrary; a program may have a cache for each tenant
	var names []string
	for _, c := range report.WithoutNode.Caches() {
		if !slices.Contains(shown, c.Name()) {
			names = append(names, c.Name())
		}
	}
	if len(names) > most {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
	}
	return strings.Join(names, ", ")
}

// A view has the data of the template.
type view struct {
	*cluster
	Options
	ClusterName  string // "" without a node
	Script       template.JS
	Style        template.CSS
	Key          *key
	Removal      *removal
	Verification *verification
	Names        []string // of the caches of this process
	Unshared     string   // see unsharedCaches
}

// Others returns the problems that are not the verdict.
func (v view) Others() []string {
	if v.OK {
		return nil
	}
	return v.Problems[1:]
}

// Time returns when the processes were asked, in UTC.
func (v view) Time() string { return v.at.UTC().Format("15:04:05 UTC") }

// Span says which time the rates are from.
func (v view) Span() string {
	return "in the last " + age(max(v.recent.span, time.Second))
}

// A row is a process in the table of processes.
type row struct {
	node
	Self    bool
	Trouble bool
	Text    string // its state
	Agrees  string // whether it has the same owners as most others
	Avoided string // the processes that do not ask it
	Broken  string // the caches whose loads fail in it, and succeed in the others
}

// Rows returns the table of processes.
func (v view) Rows() []row {
	rings, answers, active := make(map[uint64]int), 0, 0
	for _, n := range v.Nodes {
		if n.Error != "" {
			continue
		}
		answers++
		if n.State == report.Active {
			active++
			rings[n.Stats.RingDigest]++
		}
	}
	rows := make([]row, len(v.Nodes))
	for i, n := range v.Nodes {
		r := row{node: n, Self: n.URL == v.Self && n.State != report.NoNode, Text: string(n.State), Agrees: "yes"}
		if by := v.avoidedBy(n.URL); len(by) > 1 && len(by) == answers {
			r.Avoided = "all others"
		} else {
			r.Avoided = list(by)
		}
		switch {
		case n.State == report.Failed:
			r.Text = "failed " + age(n.FailedFor) + " ago"
		case n.Error != "":
			r.Text = "does not respond"
		}
		switch {
		case n.Error != "" || n.State != report.Active:
			r.Agrees = "–"
		case 2*rings[n.Stats.RingDigest] <= active:
			r.Agrees = "no"
		}
		r.Broken = v.brokenCaches(&n)
		r.Trouble = n.Error != "" || r.Agrees == "no" || r.Avoided != "" || r.Broken != ""
		rows[i] = r
	}
	return rows
}

// A cacheRow is a cache in the tables of caches.
type cacheRow struct {
	Name                             string
	Gets, Loads, Overloads           string // per second
	Evictions                        string
	Failed                           string // share of the loads
	Trouble                          bool   // loads fail or are turned away, and not only in broken processes
	Broken                           string // the processes whose loads fail, while those of the others succeed
	LoadTime, SlowLoads              string // the mean, and the time within which 95 % end
	Running, Queued                  string
	Parts                            []part // of the gets
	Hits                             string // share of the gets that the process's own memory answered
	Spared                           string // share of the gets that did not reach the origin
	Entries, Bytes, MaxBytes, Filled string
	FilledWidth                      int
	LoadPlot, HitPlot                plot
}

// A part is one source of answers to Gets.
type part struct {
	Name     string
	Class    string
	Share    string
	X, Width float64 // in a bar of 100
}

// CacheRows returns the tables of caches.
func (v view) CacheRows() []cacheRow {
	var rows []cacheRow
	for _, s := range v.summaries() {
		r := s.rates
		row := cacheRow{
			Name: s.name, Gets: rate(r.gets), Loads: rate(r.loads), Overloads: rate(r.overloads), Evictions: rate(r.evictions),
			Failed: percent(r.loadErrors / r.loads), Trouble: r.showTrouble(),
			LoadTime: "–", SlowLoads: "–", Running: count(s.running), Queued: count(s.queued), Hits: percent(r.hits / r.gets),
			Entries: count(s.entries), Bytes: size(s.bytes), MaxBytes: size(s.maxBytes),
			Filled: percent(float64(s.bytes) / float64(s.maxBytes)),
		}
		if broken := v.recent.broken[s.name]; len(broken) > 0 {
			row.Broken, row.Trouble = list(broken), v.recent.now[s.name].showTrouble()
		}
		row.Spared = percent((r.gets - min(r.loads+r.clusterMisses, r.gets)) / r.gets) // reloads and checks are loads without a Get
		if r.loadCalls > 0 {
			row.LoadTime = age(time.Duration(r.loadSeconds / r.loadCalls * float64(time.Second)))
			row.SlowLoads = "> " + age(longestLoad)
			if within, ok := r.loadsEnd(0.95); ok {
				row.SlowLoads = age(within)
			}
		}
		if s.maxLoads < math.MaxInt32 {
			row.Running += " of " + count(s.maxLoads)
		}
		if s.maxBytes > 0 {
			row.FilledWidth = int(100 * min(max(float64(s.bytes)/float64(s.maxBytes), 0), 1))
		}
		row.Parts = partsOf(r, s.hasLoader)
		if !s.hasLoader {
			row.Running = "no loader"
		}
		row.LoadPlot = v.plot(func(p point) float64 { return p.caches[s.name].loads }, 0)
		row.HitPlot = v.plot(func(p point) float64 { return p.caches[s.name].hits / p.caches[s.name].gets }, 1)
		rows = append(rows, row)
	}
	return rows
}

// showTrouble reports whether loads are turned away, or too many fail.
func (r rates) showTrouble() bool { return r.overloads > 0 || r.loadErrors > mostErrors*r.loads }

// Versions returns a sentence for each cache whose processes have different Versions, as during a deploy.
func (v view) Versions() (sentences []string) {
	for _, s := range v.summaries() {
		if len(s.versions) < 2 {
			continue
		}
		var each []string
		for _, version := range slices.Sorted(maps.Keys(s.versions)) {
			each = append(each, strconv.Quote(version)+" in "+list(s.versions[version]))
		}
		sentences = append(sentences, fmt.Sprintf("Cache %s has %d versions in use, which share no values: %s.", s.name, len(each), strings.Join(each, "; ")))
	}
	return sentences
}

// An eventRow is what some processes have logged.
type eventRow struct {
	Ago, Text, By string
	ago           time.Duration
	by            []string
}

// Events returns the last events of all processes, the latest first. What several have logged is one.
func (v view) Events() (rows []eventRow) {
	const most = 10 // arbitrary
	for _, n := range v.Nodes {
		for _, e := range n.Events[:min(len(n.Events), 2*most)] {
			i := slices.IndexFunc(rows, func(r eventRow) bool { return r.Text == e.Text })
			if i < 0 {
				i = len(rows)
				rows = append(rows, eventRow{Text: e.Text, ago: e.Ago})
			}
			rows[i].ago = min(rows[i].ago, e.Ago)
			if !slices.Contains(rows[i].by, n.URL) {
				rows[i].by = append(rows[i].by, n.URL)
			}
		}
	}
	slices.SortStableFunc(rows, func(a, b eventRow) int { return cmp.Compare(a.ago, b.ago) })
	rows = rows[:min(len(rows), most)]
	for i := range rows {
		rows[i].Text = clip(rows[i].Text)
		rows[i].Ago, rows[i].By = age(rows[i].ago), list(rows[i].by)
	}
	return rows
}

// partsOf says where the answers to Gets came from. Gets that share a load or a fetch count as answered
// by a peer, unless there are more loads.
func partsOf(r rates, hasLoader bool) (parts []part) {
	missed := max(r.gets-r.hits, 0)
	loaded := min(r.loads+r.clusterMisses, missed)
	origin := "loads"
	switch {
	case r.loads > 0 && r.clusterMisses > 0:
		origin = "loads and misses"
	case r.loads == 0 && !hasLoader:
		origin = "misses"
	}
	x := 0.0
	for _, p := range []struct {
		name, class string
		rate        float64
	}{
		{"own entries", "own", r.hits - r.copyHits - r.staleHits},
		{"copies", "copy", r.copyHits},
		{"own expired values, at once", "stale", r.staleHits},
		{"peers", "peer", missed - loaded},
		{origin, "load", loaded},
	} {
		share := min(max(p.rate/r.gets, 0), 1)
		if math.IsNaN(share) {
			share = 0
		}
		parts = append(parts, part{p.name, p.class, percent(share), x, 100 * share})
		x += 100 * share
	}
	return parts
}

// A plot is a line in a box of 100 by 24, and its greatest value.
type plot struct {
	Line string
	Most float64
}

// plot draws a value of the last minute. The box ends at most, or if that is 0 at the greatest value.
func (v view) plot(value func(point) float64, most float64) plot {
	const width, height, margin = 100, 24, 1.5
	p := plot{Most: most}
	if most == 0 {
		for _, at := range v.recent.points {
			p.Most = max(p.Most, value(at))
		}
	}
	var line strings.Builder
	for _, at := range v.recent.points {
		y := value(at)
		if math.IsNaN(y) || p.Most == 0 {
			y = 0
		} else {
			y /= p.Most
		}
		x := width * (1 - v.at.Sub(at.at).Seconds()/recentTime.Seconds())
		fmt.Fprintf(&line, "%.1f,%.1f ", x, height-margin-min(max(y, 0), 1)*(height-2*margin))
	}
	if len(v.recent.points) > 1 {
		p.Line = strings.TrimSpace(line.String())
	}
	return p
}

// Backlogs returns the invalidations that are not acknowledged, without those that are on their way.
func (v view) Backlogs() (rows []backlogRow) {
	for _, b := range v.backlogs() {
		if b.since > unacknowledgedFor/4 {
			rows = append(rows, backlogRow{host(b.peer), plural(int64(b.invalidations), "removal"), age(b.since), list(b.of)})
		}
	}
	return rows
}

type backlogRow struct{ Peer, Invalidations, For, Of string }

// Lags returns the processes that know that they have missed invalidations.
func (v view) Lags() (late []node) {
	for _, n := range v.Nodes {
		if n.Stats.Lag > 0 {
			late = append(late, n)
		}
	}
	return late
}

// Silent returns the processes that cannot say whether they have missed invalidations.
func (v view) Silent() []node {
	return slices.DeleteFunc(slices.Clone(v.Nodes), func(n node) bool { return !n.isSilent() })
}
