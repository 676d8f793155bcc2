package membership

import (
	"errors"
	"maps"
	"net"
	"net/netip"
	"time"

	"github.com/peercache/peercache/consistenthash"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/membership/gossipnet"
)

// A process that gossip names becomes a member only after this process has "met" it: the two had a TCP
// stream, opened by either of them, on which the other process stated its boot ID. UDP packets are not proof
// enough. They can be recorded and replayed, and then name processes that have left or died. Without a
// secret, anyone can forge them.
//
// The stream on which two processes exchange member lists counts as a meeting, so they send each other
// invalidations at once. If a meeting needed another stream, one lost packet could delay it by a second.
// Meanwhile, a joining process would become active and miss invalidations
// (TestNothingRemovedIsServedAfterJoinWithPacketLoss).

const (
	// maxMeetings is how many members are met at a time (arbitrary: with 200 members, each of which
	// answers within 1 ms, it makes no difference).
	maxMeetings = 64

	// After a failure the next attempt comes meetRetry later, then twice as long, up to maxMeetRetry.
	// memberlist soon drops a process that does not exist.
	meetRetry    = 50 * time.Millisecond
	maxMeetRetry = 2 * time.Second

	// answerTTL is how long a meeting is remembered if gossip has not named the other process yet. Gossip
	// takes less than a second. answerTTL must be shorter than gossipToTheDead, because only for that long
	// does memberlist itself reject replayed messages about a process that is gone.
	answerTTL = 10 * time.Second

	// meetPatience is how long a joining process waits to meet the members that its first seed has named:
	// four round trips of 200 ms, and some more.
	meetPatience = time.Second
)

// errNotMet keeps a member out until it is met.
var errNotMet = errors.New("it has not answered yet")

// meet contacts a member until it answers, or is gone.
func (g *Gossip) meet(name, addr string) {
	for wait := meetRetry; g.members.isUnmet(name); wait = min(2*wait, maxMeetRetry) {
		select {
		case g.meetings <- struct{}{}:
		case <-g.ctx.Done():
			return
		}
		if conn, err := g.sockets.DialTimeout(addr, streamTimeout); err == nil { // which notes the answer
			_ = conn.Close()
		}
		<-g.meetings
		if g.members.isUnmet(name) && !g.pause(wait) {
			return
		}
	}
}

// awaitMeetings returns when all members are met of which this process knows, or after meetPatience.
func (g *Gossip) awaitMeetings() {
	timeout := time.After(meetPatience)
	look := time.NewTicker(5 * time.Millisecond)
	defer look.Stop()
	for g.members.awaitsAny() {
		select {
		case <-look.C:
		case <-timeout:
			return
		case <-g.ctx.Done():
			return
		}
	}
}

// An answer shows that a process was alive.
type answer struct {
	from  netip.Addr // invalid if that is unknown
	at    int64      // by package clock
	named bool       // gossip has named the process
}

// noteAnswer notes that the process with this boot ID is at the other end of a stream. It fails
// if this process has withdrawn.
func (l *memberList) noteAnswer(boot uint64, from net.Addr) error {
	a := answer{at: clock.Now()}
	if tcp, ok := from.(*net.TCPAddr); ok {
		a.from = tcp.AddrPort().Addr().Unmap()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.withdrawn {
		return gossipnet.ErrWithdrawn
	}
	for name, p := range l.mu.peers {
		a.named = a.named || p.Boot == boot
		if p.Boot == boot && errors.Is(p.err, errNotMet) && l.isFrom(a, p) && !l.mu.frozen {
			l.meetLocked(&p)
			l.mu.peers[name] = p
			l.reportLocked(p.URL)
			notify(l.changed)
		}
	}
	maps.DeleteFunc(l.mu.answers, func(_ uint64, old answer) bool { return time.Duration(a.at-old.at) > answerTTL })
	if len(l.mu.answers) < consistenthash.MaxNodes {
		l.mu.answers[boot] = a
	}
	return nil
}

// withdraw makes this process refuse further meetings, and reports whether it did. told has the names of the
// processes that know that this process has left. withdraw fails if a known process that is not gone is
// missing from told.
//
// It also fails for leavingTime after a meeting with a process that gossip has not named yet, and that
// therefore cannot be told. After that time, gossip has told that process that this one is leaving.
func (l *memberList) withdraw(told map[string]bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for name, p := range l.mu.peers {
		if !told[name] && !errors.Is(p.err, errGone) {
			return false
		}
	}
	for _, a := range l.mu.answers {
		if !a.named && time.Duration(clock.Now()-a.at) < leavingTime {
			return false
		}
	}
	l.mu.withdrawn = true
	return true
}

// isFrom reports whether an answer with the boot ID of p is from p. Without a secret, any process can claim
// p's boot ID, so the answer must also come from p's IP address.
func (l *memberList) isFrom(a answer, p peerRecord) bool {
	at, err := netip.ParseAddrPort(p.addr)
	return l.authenticated || err == nil && at.Addr().Unmap() == a.from
}

func (l *memberList) meetLocked(p *peerRecord) {
	p.met, p.err = true, nil
	l.forgetFailedLocked(func(url string, m failedMember) bool { return m.boot != p.Boot && (url == p.URL || m.addr == p.addr) })
	delete(l.mu.failed.byURL, p.URL) // it may be back itself
}

// isUnmet reports whether the process with this name is still to be met.
func (l *memberList) isUnmet(name string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return errors.Is(l.mu.peers[name].err, errNotMet)
}

// awaitsAny reports whether any member is still to be met.
func (l *memberList) awaitsAny() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.mu.peers {
		if errors.Is(p.err, errNotMet) {
			return true
		}
	}
	return false
}
