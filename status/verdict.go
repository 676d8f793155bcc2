package status

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/peercache/peercache"
	"github.com/peercache/peercache/internal/report"
)

// The limits beyond which a figure is a problem (arbitrary, but for failedFor).
const (
	// failedFor is how long the page warns of a failed process, which may only be cut off. After that,
	// invalidations for it are given up, and on most platforms it has been replaced by one with another address.
	failedFor = 10 * time.Minute

	// warnedFor is how long a warning counts. Most are repeated each minute until they are cured.
	warnedFor = 90 * time.Second

	// refusedFor is how long a load that was turned away counts. Under an overload, refusals come in bursts.
	refusedFor = 30 * time.Second

	// partialFor is how long a PartialError counts. It spans two updates of an open page, and is short because a crash causes some.
	partialFor = 5 * time.Second

	unacknowledgedFor = time.Second // most peers acknowledge in milliseconds
	mostLag           = 5 * time.Second
	mostErrors        = 0.05 // of all loads

	// The origin is slow if the median of the loads is slowLoads now, and slower times that of all loads.
	// Processes that have run for less than usualAfter do not know what is usual: then verySlowLoads count.
	slowLoads     = 100 * time.Millisecond
	slower        = 4
	verySlowLoads = time.Second
	usualAfter    = 10 * time.Minute
)

// longestLoad is the last bound of the histogram of loads.
const longestLoad = 10 * time.Second

// loadsEnd returns the time within which a share of the loads end. It is false if that is longer than
// longestLoad.
func (r rates) loadsEnd(share float64) (within time.Duration, ok bool) {
	sum := 0.0
	for i, bound := range (peercache.Histogram{}).Bounds() {
		if sum += r.loadsWithin[i]; sum >= share*r.loadCalls {
			return bound, true
		}
	}
	return longestLoad, false
}

// usualLoadTime returns the time within which half of the successful loads end. It takes the failed loads for the quickest: in an
// outage, so many may fail at once that a healthy origin would look slow beside them for hours.
func (r rates) usualLoadTime() time.Duration {
	failed := 0.0
	if r.loads > 0 {
		failed = min(r.loadErrors/r.loads, 0.99)
	}
	within, _ := r.loadsEnd(failed + (1-failed)/2)
	return within
}

// judge finds the problems of a cluster, those first that others may follow from.
func (c *cluster) judge() {
	c.judgeNodes()
	c.judgeInvalidations()
	c.judgeCaches()
	if len(c.Problems) == 0 { // otherwise the log often says the same
		c.judgeWarnings()
	}
	c.judgeWrites() // last, because it names no cause, and must not hide a warning that does
	c.OK = len(c.Problems) == 0
	switch active := c.count(report.Active); {
	case !c.OK:
		c.Verdict = strings.TrimSpace(c.Problems[0] + " " + c.recent.slow)
		return
	case c.recent.slow != "":
		c.Verdict = c.recent.slow
	case c.count(report.NoNode) == 1:
		c.Verdict = "All is well. This process has no node, so it shares its caches with no other."
	case active == 1:
		c.Verdict = "All is well in the only process."
	default:
		c.Verdict = fmt.Sprintf("All is well: %d processes answer, and agree on who owns which key.", active)
	}
	if failed := c.recentlyFailed(); len(failed) > 0 {
		c.Verdict += fmt.Sprintf(" The keys of %s, which failed, are taken over.", list(failed))
	}
}

// recentlyFailed returns the URLs of the processes that were found dead less than failedFor ago.
func (c *cluster) recentlyFailed() (urls []string) {
	for i := range c.Nodes {
		if n := &c.Nodes[i]; n.State == report.Failed && n.isSilent() {
			urls = append(urls, n.URL)
		}
	}
	return urls
}

// isTakenOver reports whether the processes that live all answer, and agree on the owners. The process that
// serves the page gives no key to one that it has found dead, so then none of them does.
func (c *cluster) isTakenOver() bool {
	rings := make(map[uint64]bool)
	for i := range c.Nodes {
		if n := &c.Nodes[i]; n.State == report.Active {
			if n.Error != "" {
				return false
			}
			rings[n.Stats.RingDigest] = true
		}
	}
	return len(rings) == 1
}

func (c *cluster) problem(format string, args ...any) {
	c.Problems = append(c.Problems, fmt.Sprintf(format, args...))
}

func (c *cluster) count(s report.State) (n int) {
	for i := range c.Nodes {
		if c.Nodes[i].State == s {
			n++
		}
	}
	return n
}

func (c *cluster) judgeNodes() {
	var silent, failed, joining []string
	rings, takenOver := make(map[uint64][]string), c.isTakenOver()
	for _, n := range c.Nodes {
		switch {
		case n.State == report.Failed && takenOver:
		case n.State == report.Joining && n.Error != "":
			joining = append(joining, host(n.URL)+" cannot join: "+n.Error)
		case n.State == report.Joining:
			problem := host(n.URL) + " is joining"
			if e := n.lastWarning(); e.Text != "" {
				problem += ", and warned: " + clip(e.Text)
			}
			joining = append(joining, problem)
		case n.isSilent() && n.State == report.Failed:
			failed = append(failed, n.URL)
		case n.isSilent():
			silent = append(silent, n.URL)
		case n.State == report.Alone:
			c.problem("This process is in no cluster: call Node.Join or Node.SetPeers.")
		case n.State == report.Left:
			c.problem("This process has left the cluster, and only asks its members.")
		case n.Stats.CutOff > 0:
			c.problem("%s has been cut off from all its peers for %s. It misses their removals, and loads each value again after 10 seconds.",
				host(n.URL), age(n.Stats.CutOff))
		case n.State == report.Active && n.Error == "":
			rings[n.Stats.RingDigest] = append(rings[n.Stats.RingDigest], n.URL)
		}
	}
	if len(silent) == 1 {
		c.problem("%s does not respond. It is still a member, so it may lack CPU time, "+
			"or a firewall may block its port for peers or drop large packets.", list(silent))
	} else if len(silent) > 1 {
		c.problem("%d processes do not respond: %s. They are still members, so they may lack CPU time, "+
			"or a firewall may block their ports for peers or drop large packets.", len(silent), list(silent))
	}
	if len(failed) > 0 {
		c.problem("%s.", subject(failed, "does not respond", "do not respond"))
	}
	for _, problem := range joining {
		c.problem("%s.", problem)
	}
	for _, n := range c.Nodes {
		if by := c.avoidedBy(n.URL); len(by) > 0 && n.Error == "" {
			c.problem("%s is not asked for keys by %d of %d others, because requests failed: %s.", host(n.URL), len(by), len(c.Nodes)-1, list(by))
		}
	}
	if len(rings) > 1 {
		var fewest []string
		for _, urls := range rings {
			if fewest == nil || len(urls) < len(fewest) {
				fewest = urls
			}
		}
		c.problem("The processes disagree on who owns which key, which is normal for seconds after a change: %s.",
			subject(fewest, "has another view", "have another view"))
	}
	for _, n := range c.Nodes {
		if n.Stats.URLConflicts > 0 {
			c.problem("%s finds URLs that several processes have: the log names them.", host(n.URL))
			return // most others find the same
		}
	}
}

// isSilent reports whether a process should answer, and does not.
func (n *node) isSilent() bool {
	return n.Error != "" && n.State != report.Leaving && n.FailedFor < failedFor
}

// avoidedBy returns the URLs of the processes that do not ask a peer for keys.
func (c *cluster) avoidedBy(peer string) (by []string) {
	for _, n := range c.Nodes {
		if slices.Contains(n.NotAsked, peer) {
			by = append(by, n.URL)
		}
	}
	return by
}

// A backlog counts the invalidations that a process has not acknowledged, to any other.
type backlog struct {
	peer          string
	invalidations int
	since         time.Duration
	of            []string // the processes that wait for it
}

// backlogs returns the backlogs of all processes, the longest first.
func (c *cluster) backlogs() (all []backlog) {
	for _, n := range c.Nodes {
		for _, b := range n.Unacknowledged {
			i := slices.IndexFunc(all, func(other backlog) bool { return other.peer == b.Peer })
			if i < 0 {
				i = len(all)
				all = append(all, backlog{peer: b.Peer})
			}
			all[i].invalidations += b.Invalidations
			all[i].since = max(all[i].since, b.For)
			all[i].of = append(all[i].of, n.URL)
		}
	}
	slices.SortStableFunc(all, func(a, b backlog) int { return int(min(max(b.since-a.since, -1), 1)) })
	return all
}

// stillAwaited returns the sorted URLs of the former members for which the Removes of any process wait. A former member syncs
// with one peer a second, so in a large cluster only a few processes report it at a time.
func (c *cluster) stillAwaited() (urls []string) {
	for i := range c.Nodes {
		urls = append(urls, c.Nodes[i].StillAwaited...)
	}
	slices.Sort(urls)
	return slices.Compact(urls)
}

func (c *cluster) judgeInvalidations() {
	if urls := c.stillAwaited(); len(urls) > 0 {
		c.problem("%s. Removes and Sets wait for a former member that serves, and fail if they do not reach it: "+
			"look for a firewall or a changed address, or stop the process.",
			subject(urls, "is no longer a member, but still serves", "are no longer members, but still serve"))
	}
	for _, b := range c.backlogs() {
		// A former member acknowledges nothing, and the panel of removals says so. This process may have joined after its end.
		isMember := slices.ContainsFunc(c.Nodes, func(n node) bool { return n.URL == b.peer && n.State != report.Failed })
		if b.since > unacknowledgedFor && isMember {
			c.problem("%s has not acknowledged %s for %s, and may serve old values.",
				host(b.peer), plural(int64(b.invalidations), "invalidation"), age(b.since))
		}
	}
	for _, n := range c.Nodes {
		if lag := n.Stats.Lag; lag > mostLag {
			c.problem("%s has missed invalidations for %s, and may serve old values.", host(n.URL), age(lag))
		}
	}
}

// judgeCaches does not count expired answers. With StaleFor, a healthy cache gives one for each key that is read less than once in
// its TTL.
func (c *cluster) judgeCaches() {
	for _, s := range c.summaries() {
		c.judgeBroken(s.name)
		loads := c.recent.outcomeOf(s.name)
		now, atLeast := loads.typicalTime()
		usual := c.recent.ever[s.name].usualLoadTime()
		if loads.isFailing() { // first, because loads that reach LoadTimeout are also slow, and may cause an overload
			c.problem("Cache %s: %s of the loads fail (%.0f of %.0f).", s.name, percent(loads.failedShare()),
				loads.counts.loadErrors, max(loads.counts.loads, loads.counts.loadErrors))
		}
		switch {
		case atLeast >= slowLoads && atLeast >= slower*usual:
			c.problem("Cache %s: the origin is slow. A typical load takes up to %s now, and up to %s before.", s.name, age(now), age(usual))
		case atLeast > verySlowLoads && c.oldest() < usualAfter:
			c.problem("Cache %s: the origin is slow. A typical load takes up to %s.", s.name, age(now))
		}
		overloads := c.recent.now[s.name].overloads
		lacksPermits := loads.refusedAgo > 0 && loads.refusedAgo < refusedFor
		switch {
		case overloads > 0 && !lacksPermits && s.mayLoadAtCall:
			c.problem("Cache %s turned away %s a second: too many callers of GetOrLoad wait for a key whose functions return nothing to store. "+
				"Set ShareErrors if the origin fails, or NotFound and NotFoundTTL if a row is missing.", s.name, rate(overloads))
		case overloads > 0:
			c.problem("Cache %s turned away %s a second: the loader is too slow for MaxLoads.", s.name, rate(overloads))
		case lacksPermits:
			c.problem("Cache %s turned away keys %s ago: the loader is too slow for MaxLoads.", s.name, age(loads.refusedAgo))
		}
	}
}

func (c *cluster) judgeWarnings() {
	var told []string // many processes may log the same
	for _, n := range c.Nodes {
		if e := n.lastWarning(); e.Text != "" && !slices.Contains(told, e.Text) {
			told = append(told, e.Text)
			c.problem("%s warned %s ago: %s.", host(n.URL), age(e.Ago), clip(e.Text))
		}
	}
}

// lastWarning returns the last warning that counts still. It has no text if there is none.
func (n *node) lastWarning() report.Event {
	for _, e := range slices.Backward(n.Events) {
		if e.Warning && e.Ago < warnedFor && !strings.HasPrefix(e.Text, keepFailingWarning) {
			return e
		}
	}
	return report.Event{}
}

// judgeWrites finds the processes with recent PartialErrors. It takes PartialAgo out of the reports, since the JSON API lacks it.
func (c *cluster) judgeWrites() {
	var failing []string
	for i := range c.Nodes {
		n := &c.Nodes[i]
		if n.PartialAgo > 0 && n.PartialAgo < partialFor {
			failing = append(failing, n.URL)
		}
		n.PartialAgo = 0
	}
	if len(failing) > 0 {
		c.problem("Removes or Sets have just failed in %s, because a peer did not acknowledge them. That is normal for seconds after a crash. "+
			"If it lasts, look for a firewall or a changed address: the calls' errors name the peer.", list(failing))
	}
}

// oldest returns the age of the oldest process.
func (c *cluster) oldest() (d time.Duration) {
	for i := range c.Nodes {
		d = max(d, c.Nodes[i].Age)
	}
	return d
}

// subject begins a sentence about processes.
func subject(urls []string, one, many string) string {
	if len(urls) == 1 {
		return host(urls[0]) + " " + one
	}
	return fmt.Sprintf("%d processes %s: %s", len(urls), many, list(urls))
}

// list names some processes.
func list(urls []string) string {
	const most = 3
	names := make([]string, 0, most)
	for _, url := range urls[:min(len(urls), most)] {
		names = append(names, host(url))
	}
	text := strings.Join(names, ", ")
	if more := len(urls) - most; more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return text
}

// host returns a URL as people read it.
func host(url string) string {
	_, rest, ok := strings.Cut(url, "://")
	if !ok {
		rest = url
	}
	const most = 80
	if len(rest) > most {
		rest = rest[:most] + "…"
	}
	return rest
}

func plural(n int64, thing string) string {
	if n == 1 {
		return "1 " + thing
	}
	return count(n) + " " + thing + "s"
}

// count returns a number with its thousands separated.
func count(n int64) string {
	digits := strconv.FormatInt(n, 10)
	for i := len(digits) - 3; i > 0 && digits[i-1] != '-'; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}

// rate returns a number per second, with two digits at least.
func rate(r float64) string {
	switch {
	case math.IsNaN(r) || r < 0.005:
		return "0"
	case r < 1:
		return fmt.Sprintf("%.2f", r)
	case r < 10:
		return fmt.Sprintf("%.1f", r)
	default:
		return count(int64(math.Round(min(r, 1e15))))
	}
}

func percent(share float64) string {
	switch p := 100 * share; {
	case math.IsNaN(p) || math.IsInf(p, 0):
		return "–"
	case p == 0:
		return "0 %"
	case p > 0 && p < 0.1:
		return "< 0.1 %"
	case p < 10 || p > 99 && p < 100:
		return fmt.Sprintf("%.1f %%", p)
	default:
		return fmt.Sprintf("%.0f %%", p)
	}
}

// size returns a number of bytes.
func size(n int64) string {
	f, unit := float64(n), 0
	for f >= 1000 && unit < 4 {
		f /= 1024
		unit++
	}
	name := [...]string{"B", "KiB", "MiB", "GiB", "TiB"}[unit]
	if unit > 0 && f < 10 {
		return fmt.Sprintf("%.1f %s", f, name)
	}
	return fmt.Sprintf("%.0f %s", f, name)
}

// age returns a duration as people say it.
func age(d time.Duration) string {
	switch {
	case d < 0:
		return "–"
	case d < time.Millisecond:
		return fmt.Sprintf("%d µs", d.Microseconds())
	case d < 10*time.Millisecond:
		return fmt.Sprintf("%.1f ms", d.Seconds()*1000)
	case d < time.Second:
		return fmt.Sprintf("%d ms", d.Milliseconds())
	case d < 10*time.Second:
		return fmt.Sprintf("%.1f s", d.Seconds())
	case d < 2*time.Minute:
		return fmt.Sprintf("%.0f s", d.Seconds())
	case d < 2*time.Hour:
		return fmt.Sprintf("%.0f min", d.Minutes())
	case d < 48*time.Hour:
		return fmt.Sprintf("%.0f h", d.Hours())
	default:
		return fmt.Sprintf("%.0f days", d.Hours()/24)
	}
}
