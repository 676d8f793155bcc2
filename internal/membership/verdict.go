package membership

import (
	"errors"
	"time"

	"github.com/peercache/peercache/internal/address"
	"github.com/peercache/peercache/internal/clock"
)

// Gossip needs seconds to drop a member, and never learns whether the member has died or is only cut off. This file
// finds proof that a process has ended: its URL and its gossip port both refuse connections, so its machine is there
// and the process is not. One closed port proves nothing. A sidecar proxy in front of the URL may be restarting, or the
// service may have closed its HTTP server while the node still runs (TestOneClosedPortProvesNoEnd).
//
// The verdict is about one boot ID, and is remembered for as long as the process is a member or a failed member. It is
// revoked if the same process answers again, because a firewall that rejects both ports looks like a death.

// reexaminePause is how often a process that seems to have ended is tried again while gossip still has it as a member.
// After a real end that is for a few seconds. It is arbitrary: as often as gossip probes.
const reexaminePause = probeInterval

// An End is the verdict that a process has ended.
type End struct {
	Boot uint64

	// Checked is the time at which the check began, by package clock. The URL refused a connection after that time, so
	// any new process at that URL began to listen later.
	Checked int64
}

// Examine finds out whether the processes with a URL have ended, and tells [Host.Judged] if the verdict changes. Call
// it whenever the URL refuses a connection. It does not wait.
func (g *Gossip) Examine(url string) {
	if g.members.beginExamination(url) {
		g.examineUntilDropped(url)
	}
}

// examineUntilDropped examines a URL on a goroutine, and again after each reexaminePause while a member with it counts as
// ended. A timer waits in between and no goroutine: if many members end at once, gossip needs long to drop them all
// (TestJoinsAndLeavesLeakNothing).
func (g *Gossip) examineUntilDropped(url string) {
	g.run(func() {
		if !g.examine(url) {
			g.members.endExamination(url)
			return
		}
		time.AfterFunc(reexaminePause, func() { g.examineUntilDropped(url) })
	})
}

// examine connects to the URL, and to the gossip port of each process that has it. It reports whether a member counts
// as ended now.
func (g *Gossip) examine(url string) (memberEnded bool) {
	suspects, began := g.members.withURL(url), clock.Now()
	boot, err := g.host.Probe(g.ctx, url, Active)
	g.noteAlive(boot)
	for _, s := range suspects {
		if address.Refused(err) && g.refuses(s.addr) && g.members.noteEnd(End{s.boot, began}) {
			g.host.Judged(url)
		}
	}
	_, ended := g.Ended(url)
	return ended && !g.members.lacks(url)
}

// refuses reports whether no process listens at a gossip address.
func (g *Gossip) refuses(addr string) bool {
	conn, err := g.sockets.DialTimeout(addr, streamTimeout)
	if err == nil {
		_ = conn.Close()
	}
	return errors.Is(err, errAbsent)
}

// noteAlive takes back the verdict on a process that has answered.
func (g *Gossip) noteAlive(boot uint64) {
	if url, wasEnded := g.members.forgetEnd(boot); wasEnded {
		g.host.Judged(url)
	}
}

// Ended reports whether all known processes with a URL have ended, and returns the latest verdict.
func (g *Gossip) Ended(url string) (latest End, ended bool) {
	for _, s := range g.members.withURL(url) {
		if s.end == nil {
			return End{}, false
		}
		if !ended || s.end.Checked > latest.Checked {
			latest, ended = *s.end, true
		}
	}
	return latest, ended
}

// HasSuccessor reports whether a process that has not ended has the URL of the one with this boot ID.
func (g *Gossip) HasSuccessor(url string, boot uint64) bool {
	for _, s := range g.members.withURL(url) {
		if s.boot != boot && s.end == nil {
			return true
		}
	}
	return false
}

// MayBeAlive returns how many other processes may be running: the members, and those that have failed since some time,
// unless they have ended.
func (g *Gossip) MayBeAlive(failedSince int64) (n int) {
	l := g.members
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.mu.peers {
		if p.err == nil && p.end == nil {
			n++
		}
	}
	for _, m := range l.mu.failed.byURL {
		if m.since >= failedSince && m.end == nil {
			n++
		}
	}
	return n
}

// A suspect is a process that may have ended.
type suspect struct {
	boot uint64
	addr string // of its gossip
	end  *End   // nil without proof
}

// withURL returns the other members with a URL. If there is none, it returns the failed member with that URL, if any.
func (l *memberList) withURL(url string) []suspect {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.withURLLocked(url)
}

func (l *memberList) withURLLocked(url string) (all []suspect) {
	for _, p := range l.mu.peers {
		if p.URL == url && (p.err == nil || errors.Is(p.err, errNotMet)) {
			all = append(all, suspect{p.Boot, p.addr, p.end})
		}
	}
	if m, failed := l.mu.failed.byURL[url]; failed && len(all) == 0 {
		all = append(all, suspect{m.boot, m.addr, m.end})
	}
	return all
}

// urlsAt returns the URLs of the members and failed members that gossip at an address, and have not ended.
func (l *memberList) urlsAt(addr string) (urls []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.mu.peers {
		if p.addr == addr && p.err == nil && p.end == nil {
			urls = append(urls, p.URL)
		}
	}
	for url, m := range l.mu.failed.byURL {
		if m.addr == addr && m.end == nil {
			urls = append(urls, url)
		}
	}
	return urls
}

// beginExamination reports whether a process with this URL lacks a verdict, and is not being examined yet. Then the
// caller has to call endExamination.
func (l *memberList) beginExamination(url string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.withURLLocked(url) {
		if s.end == nil && !l.mu.examining[url] {
			l.mu.examining[url] = true
			return true
		}
	}
	return false
}

func (l *memberList) endExamination(url string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.mu.examining, url)
}

// noteEnd remembers a verdict, and reports whether it is news.
func (l *memberList) noteEnd(end End) bool {
	_, changed := l.setEnd(end.Boot, &end)
	return changed
}

// forgetEnd forgets the verdict on a process. It returns the URL of the process, and whether there was a verdict.
func (l *memberList) forgetEnd(boot uint64) (url string, wasEnded bool) { return l.setEnd(boot, nil) }

// setEnd sets the verdict on the member or failed member with a boot ID. It returns the URL of that process, and
// whether the process has a verdict now and had none, or the other way round.
func (l *memberList) setEnd(boot uint64, end *End) (url string, changed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.frozen {
		return "", false
	}
	for name, p := range l.mu.peers {
		if p.Boot == boot {
			changed, p.end = (p.end == nil) != (end == nil), end
			l.mu.peers[name] = p
			return p.URL, changed
		}
	}
	for url, m := range l.mu.failed.byURL {
		if m.boot == boot {
			changed, m.end = (m.end == nil) != (end == nil), end
			l.mu.failed.byURL[url] = m
			return url, changed
		}
	}
	return "", false
}
