package membership

import (
	"maps"

	"github.com/peercache/peercache/internal/peers"
)

// How the member list reports to the table of peers. It does so with its mutex held, at each change. So the table gets the
// changes in their order, and a process that this one has met is sent its invalidations from that moment on.

// reportLocked tells the table which processes have a URL, and which of them is the member. This process is the member at
// its own URL, unless it yields: see rival.
func (l *memberList) reportLocked(url string) {
	var named []peers.Process
	name := func(m Member, isMember bool) {
		p := m.Process()
		if !isMember {
			p.Named = peers.Candidate
		}
		named = append(named, p)
	}
	member := l.chosenLocked(url).Member
	if url == l.mu.self.URL {
		member = l.mu.self
		if rival, yields := l.mu.peers[l.mu.yieldsTo]; yields && rival.err == nil {
			member = rival.Member
		}
		name(l.mu.self, member == l.mu.self)
	}
	for _, p := range l.mu.peers {
		if p.URL == url && p.isNamed() {
			name(p.Member, p.Member == member)
		}
	}
	l.table.Name(named...)
}

// chosenLocked returns the one that counts of the other processes that have a URL and are met, or the zero value. That is
// the process that has answered at the URL. Before any has answered, it is the one that joined last, as this process saw it:
// a restart is more likely than a mistake.
func (l *memberList) chosenLocked(url string) (chosen peerRecord) {
	boot, answered := l.mu.answering[url]
	for _, p := range l.mu.peers {
		switch {
		case p.URL != url || p.err != nil:
		case answered && p.Boot == boot:
			return p
		case p.joined > chosen.joined:
			chosen = p
		}
	}
	return chosen
}

// forgetFailedLocked gives up the failed members for which isSuperseded is true, because another process has their URL or
// their address.
func (l *memberList) forgetFailedLocked(isSuperseded func(url string, m failedMember) bool) {
	for url, m := range l.mu.failed.byURL {
		if isSuperseded(url, m) {
			delete(l.mu.failed.byURL, url)
			l.table.Report(url, m.boot, peers.Superseded)
		}
	}
}

// forgetDepartedLocked gives up the failed members that have said since that they have left.
func (l *memberList) forgetDepartedLocked() {
	view := l.table.View()
	maps.DeleteFunc(l.mu.failed.byURL, func(url string, _ failedMember) bool { return view.Departed(url) != nil })
}
