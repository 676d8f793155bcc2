package membership

import (
	"bytes"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/address"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/peers"
)

// A memberList has this process, as it wants to be seen, and all that are believed alive.
// gossip.go fills it from memberlist's events; it knows nothing of memberlist itself.
type memberList struct {
	name          string        // of this process in memberlist
	addr          string        // of its gossip, as others are told
	changed       chan struct{} // room for one: has a value after any change; for one reader, never closed
	table         *peers.Table
	rejected      atomic.Int64
	authenticated bool // peers prove their identity: a URL may be at another address than its gossip

	// memberlist is never called with mu held: it holds its own lock when it calls us, and
	// takes it in every one of its methods.
	mu struct {
		sync.Mutex
		self      Member
		encoded   []byte // self, padded; replaced, never written to
		announced []byte // the meta data of this process that memberlist tells others
		joins     uint64
		peers     map[string]peerRecord // by name in memberlist, without self
		failed    failedMembers
		answering map[string]uint64 // the boot ID that answered, by URL, if several processes have the URL
		answers   map[uint64]answer // the latest of processes that are not among the peers yet, by boot ID
		yieldsTo  string            // the name of the process that has this one's URL, "" if that is this one
		heeding   []chan struct{}   // closed when the host has the members of now: see note
		gone      map[string]int64  // by name, with the time: processes that said that they have left before gossip named them
		examining map[string]bool   // the URLs that Gossip.Examine is busy with
		withdrawn bool              // this process meets no more others
		frozen    bool              // nothing changes any more
	}
}

// A peerRecord holds copies: memberlist writes to a *memberlist.Node, under a lock of its
// own, for as long as that lives.
type peerRecord struct {
	Member
	addr   string
	joined uint64 // counts up: tells which of two joined later
	met    bool   // it has answered: see meet.go
	told   State  // its state by its own request, which may be ahead of gossip; 0 if there was none
	err    error  // the reason why it is kept out of this ring; nil for most
}

// isNamed reports whether the process is, or may become, a member.
func (p peerRecord) isNamed() bool { return p.err == nil || errors.Is(p.err, errNotMet) }

func newMemberList(self Member, addr string, table *peers.Table) (*memberList, error) {
	if err := self.Validate(); err != nil {
		return nil, err
	}
	l := &memberList{name: self.name(), addr: addr, table: table, changed: make(chan struct{}, 1)}
	l.mu.self = self
	l.mu.encoded = padded(self.encode())
	l.mu.peers = make(map[string]peerRecord)
	l.mu.answering = make(map[string]uint64)
	l.mu.examining = make(map[string]bool)
	l.mu.answers = make(map[uint64]answer)
	l.mu.gone = make(map[string]int64)
	l.reportLocked(self.URL)
	return l, nil
}

// self returns this process.
func (l *memberList) self() Member {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.self
}

// all returns the members, with this process unless it yields its URL, sorted by URL.
func (l *memberList) all() (list []Member) {
	for _, r := range l.table.View().Members() {
		list = append(list, MemberOf(r.Process))
	}
	return list
}

// rival returns another process with this process's URL, to which this process must yield the URL if the
// other is alive.
//
// While this process is joining, the rival is any other process with that URL, even one that is not met yet.
// It may be the process that this one replaces, if the two share a listening socket. Once this process is
// active, the rival is only a member that answers at the URL.
func (l *memberList) rival() (name, addr string, found bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for name, p := range l.mu.peers {
		if p.URL != l.mu.self.URL {
			continue
		}
		replaced := l.mu.self.State == Joining && (p.err == nil || errors.Is(p.err, errNotMet))
		if replaced || l.mu.self.State == Active && p.err == nil && l.mu.answering[p.URL] == p.Boot {
			return name, p.addr, true
		}
	}
	return "", "", false
}

// yieldTo notes to which process this one yields its URL, "" if to none.
func (l *memberList) yieldTo(name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.mu.frozen {
		l.mu.yieldsTo = name
		l.reportLocked(l.mu.self.URL)
	}
}

// bootOf returns the boot ID of the process with this name, or 0.
func (l *memberList) bootOf(name string) uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.peers[name].Boot
}

// isJoining reports whether the process with this name says that it is joining.
func (l *memberList) isJoining(name string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.peers[name].State == Joining
}

// yields reports whether another process has this one's URL, and counts.
func (l *memberList) yields() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, alive := l.mu.peers[l.mu.yieldsTo]
	return alive
}

// namesake is [Gossip.Namesake].
func (l *memberList) namesake() (token uint64, found bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	other := l.chosenLocked(l.mu.self.URL)
	return other.Token, other.URL != ""
}

// knows reports whether the process with this boot ID is alive and has this URL.
func (l *memberList) knows(url string, boot uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	p, known := l.mu.peers[Member{URL: url, Boot: boot}.name()]
	return known && p.err == nil
}

// find reports whether the process with this name is alive, and how many others are.
func (l *memberList) find(name string) (alive bool, others int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, alive = l.mu.peers[name]
	return alive || name == l.name, len(l.mu.peers)
}

// urlAt returns the URL of the process that gossips at an address, "" if there is none.
func (l *memberList) urlAt(addr string) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	var latest peerRecord
	for _, p := range l.mu.peers {
		if p.addr == addr && p.joined >= latest.joined {
			latest = p
		}
	}
	return latest.URL
}

// conflicts returns the URLs that several live processes have.
func (l *memberList) conflicts() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	count := map[string]int{l.mu.self.URL: 1}
	var urls []string
	for _, p := range l.mu.peers {
		if p.err != nil {
			continue
		}
		if count[p.URL]++; count[p.URL] == 2 {
			urls = append(urls, p.URL)
		}
	}
	return urls
}

// setAnswering notes which process answered at a URL.
func (l *memberList) setAnswering(url string, boot uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, alive := l.mu.peers[Member{URL: url, Boot: boot}.name()]; alive && !l.mu.frozen {
		l.mu.answering[url] = boot
		l.reportLocked(url)
	}
}

// addrs returns the gossip addresses of all others that are alive, sorted. It includes those
// that are kept out of the ring because of their meta data.
func (l *memberList) addrs() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	set := make(map[string]struct{}, len(l.mu.peers))
	for _, p := range l.mu.peers {
		if !errors.Is(p.err, errGone) {
			set[p.addr] = struct{}{}
		}
	}
	return slices.Sorted(maps.Keys(set))
}

// setState sets this process's state and reports whether others have to be told.
func (l *memberList) setState(s State) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	self := l.mu.self
	self.State = s
	if l.mu.frozen || self == l.mu.self {
		return false
	}
	l.mu.self, l.mu.encoded = self, padded(self.encode())
	l.reportLocked(self.URL)
	return true
}

// encodedSelf returns the meta data that others should have of this process.
func (l *memberList) encodedSelf() []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.encoded
}

// announced reports whether memberlist tells others the latest meta data of this process.
func (l *memberList) announced() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return bytes.Equal(l.mu.encoded, l.mu.announced)
}

// setAnnounced notes the meta data of this process that memberlist tells others.
func (l *memberList) setAnnounced(meta []byte) {
	meta = bytes.Clone(meta)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.announced = meta
}

// put notes that the process with this name is alive at addr, and decodes its meta data. It
// does not keep meta. joined means that memberlist did not know the process, or took it for
// dead. It returns true if the process now has to be met: see meet.go. The error is another reason
// to keep the process out of the ring.
func (l *memberList) put(name, addr string, meta []byte, joined bool) (meet bool, err error) {
	m, err := parseMember(meta)
	if err == nil && m.name() != name {
		err = errors.New("its name and its meta data do not match")
	}
	if err == nil {
		var at netip.AddrPort
		if at, err = netip.ParseAddrPort(addr); err == nil && !l.authenticated {
			err = address.CheckHome(m.URL, at.Addr().Unmap())
		}
	}
	l.mu.Lock()
	frozen := l.mu.frozen
	if !frozen {
		p, known := l.mu.peers[name]
		before := p
		if joined || !known {
			l.mu.joins++
			p = peerRecord{joined: l.mu.joins}
		}
		begun := errors.Is(p.err, errNotMet)
		if _, gone := l.mu.gone[name]; gone || errors.Is(p.err, errGone) {
			err = errGone
		}
		m.State = max(m.State, p.told)
		last, answered := l.mu.answers[m.Boot]
		if answered {
			last.named = true
			l.mu.answers[m.Boot] = last
		}
		p.Member, p.addr, p.err = m, addr, err
		switch {
		case err != nil || p.met:
		case answered && time.Duration(clock.Now()-last.at) <= answerTTL && l.isFrom(last, p):
			l.meetLocked(&p)
		default:
			p.err, meet = errNotMet, !begun
		}
		l.mu.peers[name] = p
		switch {
		case p.isNamed():
			l.reportLocked(p.URL)
		case known && before.isNamed(): // its meta data have become unusable
			l.reportLocked(before.URL)
			l.table.Report(before.URL, before.Boot, peers.Superseded)
		}
	}
	l.mu.Unlock()
	if frozen || errors.Is(err, errGone) {
		return false, nil
	}
	if err != nil {
		l.rejected.Add(1)
	}
	notify(l.changed)
	return meet, err
}

// drop notes that the process with this name has left or is dead. memberlist does not tell
// the two apart; a process that leaves has said so before, in its state.
//
// A process that is leaving keeps the dead that it has met. The other may be the last to leave: that one
// tells nobody, and its caches go on. A Remove that does not reach it has to name it.
func (l *memberList) drop(name string) {
	l.mu.Lock()
	p, known := l.mu.peers[name]
	known = known && !l.mu.frozen && (p.State == Leaving || l.mu.self.State != Leaving || !p.met)
	if known {
		delete(l.mu.peers, name)
		if l.mu.answering[p.URL] == p.Boot {
			delete(l.mu.answering, p.URL)
		}
		l.noteEndLocked(p)
	}
	l.mu.Unlock()
	if known {
		notify(l.changed)
	}
}

// noteEndLocked notes how the life of p has ended, which is no longer among the peers.
func (l *memberList) noteEndLocked(p peerRecord) {
	if !p.isNamed() {
		return
	}
	event := peers.Dropped
	switch {
	case p.err != nil: // it was never met
	case p.State == Leaving:
		event = peers.SaidGoodbye
	case l.replacedLocked(p):
		event = peers.Superseded
	default:
		l.mu.failed.add(p.URL, failedMember{addr: p.addr, boot: p.Boot, since: clock.Now()})
	}
	l.reportLocked(p.URL) // first: if another process has the URL, there must be no moment without a member
	l.table.Report(p.URL, p.Boot, event)
}

// errGone keeps a process out that has said that it has left, until memberlist drops it.
var errGone = errors.New("it has left")

// goneTTL is how long a goodbye is remembered of a process that gossip has not named: far longer than gossip repeats old news.
const goneTTL = 10 * time.Minute

// note notes the state of the process with this name. The channel is closed when the host has members
// that respect it. It is nil if the process is not known, or is not leaving and cannot be in a ring yet.
func (l *memberList) note(name string, s State) <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	p, known := l.mu.peers[name]
	if !known && s != Gone || s <= Active && errors.Is(p.err, errNotMet) || l.mu.frozen {
		return nil
	}
	if known {
		p.told = max(p.told, min(s, Leaving))
		p.State = max(p.State, p.told)
		if s == Gone && !errors.Is(p.err, errGone) {
			delete(l.mu.peers, name)
			l.noteEndLocked(p)
			p.err = errGone
		}
		l.mu.peers[name] = p
		l.reportLocked(p.URL)
	} else if len(name) <= maxName {
		if len(l.mu.gone) >= consistenthash.MaxNodes { // only a peer with a bug says so much
			clear(l.mu.gone)
		}
		now := clock.Now()
		maps.DeleteFunc(l.mu.gone, func(_ string, at int64) bool { return time.Duration(now-at) > goneTTL })
		l.mu.gone[name] = now
	}
	done := make(chan struct{})
	l.mu.heeding = append(l.mu.heeding, done)
	notify(l.changed)
	return done
}

// takeHeeding returns the channels of note that wait for the next members of the host.
func (l *memberList) takeHeeding() []chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	heeding := l.mu.heeding
	l.mu.heeding = nil
	return heeding
}

// others returns the other live processes. reachable says that requests can tell all of them something:
// none has this process's URL, or is kept out of the ring for good.
func (l *memberList) others() (list []Member, reachable bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	reachable = true
	for _, p := range l.mu.peers {
		switch {
		case errors.Is(p.err, errGone):
		case p.URL == l.mu.self.URL, p.err != nil && !errors.Is(p.err, errNotMet):
			reachable = false
		default:
			list = append(list, p.Member)
		}
	}
	return list, reachable
}

// isGone reports whether a process has left or died.
func (l *memberList) isGone(m Member) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	p, known := l.mu.peers[m.name()]
	return !known || errors.Is(p.err, errGone)
}

// replacedLocked reports whether a live process has the URL or the address of p, which is
// gone.
func (l *memberList) replacedLocked(p peerRecord) bool {
	if p.URL == l.mu.self.URL || p.addr == l.addr {
		return true
	}
	for _, q := range l.mu.peers {
		if !errors.Is(q.err, errGone) && (q.URL == p.URL || q.addr == p.addr) {
			return true
		}
	}
	return false
}

// dueForReconnect returns the addresses of failed members that this process should try now.
// ago is the time since the last call.
func (l *memberList) dueForReconnect(ago time.Duration) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.forgetDepartedLocked()
	return l.mu.failed.due(clock.Now(), 1+len(l.mu.peers), ago)
}

// newFailures returns how many members have failed since the last call.
func (l *memberList) newFailures() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := l.mu.failed.recent
	l.mu.failed.recent = 0
	return n
}

// freeze makes everything stay as it is.
func (l *memberList) freeze() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.mu.frozen = true
}

// notify makes a channel with room for one hold a value.
func notify(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
