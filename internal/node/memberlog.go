package node

import (
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/peercache/peercache/internal/membership"
	"github.com/peercache/peercache/internal/workgroup"
)

const (
	// memberLogDelay is how long changes of the members are collected for one line each of those that joined,
	// left, failed or came back: a deploy may start fifty at once.
	memberLogDelay = time.Second

	// maxLoggedPeers is how many URLs a line has (arbitrary).
	maxLoggedPeers = 10

	// maxRememberedFailures is more members than fail in an ordinary week. Beyond it, members that come back
	// have "joined".
	maxRememberedFailures = 1024
)

// A memberLog tells operators which members came and went.
type memberLog struct {
	url      string // of this node
	logger   *slog.Logger
	work     *workgroup.Group // of the member
	departed func(peer string) (at int64, left bool)

	mu      sync.Mutex        // guards the fields below
	logged  map[string]uint64 // boot IDs of the active members, by URL, as the log has them
	current map[string]uint64 // the same now
	leaving map[string]bool   // the members that leave now, by URL
	failed  map[string]uint64 // of members that have failed, and may come back
	waiting bool              // a line will follow
}

// note notes the active members. Changes are logged only once this node is ready.
func (l *memberLog) note(members []membership.Member, ready bool) {
	current, leaving := make(map[string]uint64, len(members)), make(map[string]bool)
	for _, m := range members {
		switch {
		case m.URL == l.url:
		case m.State == membership.Active:
			current[m.URL] = m.Boot
		case m.State == membership.Leaving:
			leaving[m.URL] = true
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.current, l.leaving = current, leaving
	if !ready || l.logged == nil { // the line that this node is ready has their number
		l.logged = current
	}
	if !l.waiting && !maps.Equal(l.logged, current) {
		l.waiting = true
		time.AfterFunc(memberLogDelay, func() { l.work.Go(l.print) })
	}
}

// print logs the changes since its last call.
func (l *memberLog) print() {
	changes := make(map[string][]string) // URLs by what happened
	l.mu.Lock()
	l.waiting = false
	for url, boot := range l.current {
		before, known := l.logged[url]
		failed, back := l.failed[url]
		switch {
		case known && before == boot:
			continue
		case known:
			changes["restarted"] = append(changes["restarted"], url)
		case back && failed == boot:
			changes["came back"] = append(changes["came back"], url)
		default:
			changes["joined"] = append(changes["joined"], url)
		}
		delete(l.failed, url)
	}
	for url, boot := range l.logged {
		if _, stays := l.current[url]; stays {
			continue
		}
		if _, left := l.departed(url); left || l.leaving[url] {
			changes["left"] = append(changes["left"], url)
			continue
		}
		changes["failed"] = append(changes["failed"], url)
		if l.failed == nil || len(l.failed) >= maxRememberedFailures {
			l.failed = make(map[string]uint64)
		}
		l.failed[url] = boot
	}
	l.logged = l.current
	total := len(l.current)
	l.mu.Unlock()
	for _, what := range []string{"failed", "left", "restarted", "came back", "joined"} {
		if urls := changes[what]; len(urls) > 0 {
			slices.Sort(urls)
			l.logger.Info("peercache: members "+what, "n", len(urls), "urls", urls[:min(len(urls), maxLoggedPeers)], "peers", total)
		}
	}
}
