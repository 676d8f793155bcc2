package membership

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/peercache/peercache/internal/address"
	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/membership/gossipnet"
	"github.com/peercache/peercache/internal/peers"
)

// Gossip needs seconds to drop a member, and never learns whether the member has died or is only cut off. This file
// finds proof that a process has ended: its URL and its gossip port both refuse connections, so its machine is there, and it
// answers no ping, neither of this process nor of some other members.
//
// One closed port proves nothing. A sidecar proxy in front of the URL may be restarting, or the service may have closed its
// HTTP server while the node still runs (TestOneClosedPortProvesNoEnd). Nor do two: a network policy may reject all
// connections, and so does a mesh whose sidecar is down (TestProcessThatAnswersPingsHasNotEnded).
//
// The verdict is about one boot ID, and the table of peers remembers it. It is revoked if the same process answers again,
// because a firewall that rejects packets too, for all members that are asked, looks like a death.

// reexaminePause is how often a process that seems to have ended is tried again while gossip still has it as a member.
// After a real end that is for a few seconds. It is arbitrary: as often as gossip probes.
const reexaminePause = probeInterval

const (
	// ownPings is how many pings a verdict rests on at least: a network policy that rejects connections also keeps this process
	// from asking other members. If 5 % of the packets are lost, five pings all fail once in 100,000 times. They are pingSpacing
	// apart, because packets are lost in bursts (TestLostPingsProveNoEnd).
	ownPings    = 5
	pingSpacing = 15 * time.Millisecond

	// pingPatience gives the last ping as long as gossip gives a probe, and leaves a Remove after a real death within its half second.
	pingPatience = (ownPings-1)*pingSpacing + probeTimeout
)

// Examine finds out whether the processes with a URL have ended, and tells [Host.Judged] if the verdict changes. Call
// it whenever the URL refuses a connection. It does not wait.
func (g *Gossip) Examine(url string) {
	if g.members.table.View().Ended(url) == nil && g.members.beginExamination(url) {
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
	table, began := g.members.table, clock.Now()
	suspects := g.members.suspects(func(s suspect) bool { return s.url == url })
	if len(suspects) == 0 {
		return false // only a peer has named the URL
	}
	boot, err := g.host.Probe(g.ctx, url, Active)
	g.noteAlive(boot)
	for _, s := range suspects {
		if address.Refused(err) && g.seemsDead(s) && g.ctx.Err() == nil && table.ReportEnd(url, s.boot, began) {
			g.host.Judged(url)
		}
	}
	view := table.View()
	return view.Ended(url) != nil && view.IsMember(url)
}

// seemsDead reports whether the gossip port of a process refuses connections, and nobody gets an answer to a ping.
func (g *Gossip) seemsDead(s suspect) bool {
	witnesses := slices.DeleteFunc(slices.Clone(g.members.table.View().Awaited()), func(url string) bool { return url == s.url })
	rand.Shuffle(len(witnesses), func(i, j int) { witnesses[i], witnesses[j] = witnesses[j], witnesses[i] })
	waiting, stop := context.WithCancel(g.ctx)
	defer stop()
	check := func(isAlive func() bool) {
		g.run(func() {
			if isAlive() {
				stop()
				g.noteAlive(s.boot) // the answer may come after the verdict
			}
		})
	}
	for i := range ownPings {
		check(func() bool { return pause(waiting, time.Duration(i)*pingSpacing) && g.ping(s) })
	}
	for _, url := range witnesses[:min(len(witnesses), indirectChecks)] {
		check(func() bool { return g.host.AskToPing(g.ctx, url, s.url, s.boot) })
	}
	end := time.Now().Add(pingPatience)
	return g.refuses(s.addr) && pause(waiting, time.Until(end)) && waiting.Err() == nil
}

// Ping reports whether the process with a URL and a boot ID answers a ping within a fifth of a second. It sends none to a
// process that gossip does not know.
func (g *Gossip) Ping(url string, boot uint64) (answers bool) {
	return slices.ContainsFunc(g.members.suspects(func(s suspect) bool { return s.url == url && s.boot == boot }), g.ping)
}

// ping sends a packet that only a process with the suspect's boot ID answers.
func (g *Gossip) ping(s suspect) (answers bool) {
	addr, err := netip.ParseAddrPort(s.addr)
	if err != nil {
		return false
	}
	var lost error
	isOver := g.interruptible(func() {
		_, lost = g.memberlist.Ping(Member{URL: s.url, Boot: s.boot}.name(), net.UDPAddrFromAddrPort(addr))
	})
	return isOver && lost == nil
}

// refuses reports whether no process listens at a gossip address.
func (g *Gossip) refuses(addr string) bool {
	conn, err := g.sockets.DialTimeout(addr, streamTimeout)
	if err == nil {
		_ = conn.Close()
	}
	return errors.Is(err, gossipnet.ErrAbsent)
}

// noteAlive takes back the verdict on a process that has answered.
func (g *Gossip) noteAlive(boot uint64) {
	for _, s := range g.members.suspects(func(s suspect) bool { return s.boot == boot }) {
		if g.members.table.Report(s.url, boot, peers.Answered) {
			g.host.Judged(s.url)
		}
	}
}

// A suspect is a process that may have ended.
type suspect struct {
	url   string
	boot  uint64
	addr  string // of its gossip
	isMet bool
}

// suspects returns those of the processes that gossip names, and of the failed members, for which keep is true.
func (l *memberList) suspects(keep func(suspect) bool) (kept []suspect) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.mu.peers {
		if s := (suspect{p.URL, p.Boot, p.addr, p.met}); p.isNamed() && keep(s) {
			kept = append(kept, s)
		}
	}
	for url, m := range l.mu.failed.byURL {
		if s := (suspect{url, m.boot, m.addr, true}); keep(s) {
			kept = append(kept, s)
		}
	}
	return kept
}

// beginExamination reports whether a URL is not being examined yet. Then the caller has to call endExamination.
func (l *memberList) beginExamination(url string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	isIdle := !l.mu.examining[url]
	l.mu.examining[url] = true
	return isIdle
}

func (l *memberList) endExamination(url string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.mu.examining, url)
}
