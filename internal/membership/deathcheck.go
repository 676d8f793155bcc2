package membership

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/peercache/peercache/internal/base/address"
	"github.com/peercache/peercache/internal/base/clock"
	"github.com/peercache/peercache/internal/membership/gossipnet"
	"github.com/peercache/peercache/internal/peers"
	"github.com/peercache/peercache/internal/wire"
)

// This file finds proof that a process has died, so that invalidations can stop waiting for it.
// Gossip needs seconds to drop a member, and never learns whether the member is dead or only cut off.
//
// A process counts as "ended" if both of these hold:
//
//   - Its URL and its gossip port refuse connections, which shows that its machine is reachable.
//   - It answers no UDP ping, either from this process or from a few other members.
//
// One closed port proves nothing. A sidecar proxy in front of the URL may be restarting, or the
// service may have closed its HTTP server while the node still runs (TestOneClosedPortProvesNoEnd).
// Two closed ports are not enough either, because a network policy may reject all connections, as
// does a service mesh whose sidecar is down (TestProcessThatAnswersPingsHasNotEnded).
//
// The verdict applies to one boot ID, that is, to one run of a process, and is stored in the table
// of peers. It can still be wrong: a firewall that also blocks the pings of all the members involved
// looks like a death. So the check is repeated, and the verdict is revoked if the process answers.
// The network policies of k3s, for example, refuse the connections that they block.
//
// Whether the ports of a crashed process refuse connections depends on where it ran:
//
//   - Directly on a machine that keeps running, they do.
//   - In a container that Kubernetes restarts in the same pod, they do if both ports are outside any
//     service mesh.
//   - In a container with published ports, they do if the host refuses connections to both.
//   - In a container with its own IP address, as with Compose or awsvpc, they may not, because the
//     address can vanish too.
//
// According to Go's source, Windows reports a refused connection 2 seconds late, except on loopback.
// The proof then probably comes too late for a waiting Remove. That is untested.

// deathRecheckInterval is how often an ended process is checked again while gossip still lists it
// as a member. After a real death, that lasts for a few seconds. The value is arbitrary.
const deathRecheckInterval = probeInterval

const (
	// ownPings is how many pings this process sends itself in one check. They must be enough on
	// their own, because a network policy that rejects connections also keeps this process from
	// asking other members. With 5% packet loss, all five fail once in 100,000 checks. They are sent
	// pingSpacing apart, because packets are lost in bursts (TestLostPingsProveNoEnd).
	ownPings    = 5
	pingSpacing = 15 * time.Millisecond

	// pingTimeout is how long a check waits for an answer to any ping. It gives the last ping as much
	// time as gossip gives a probe, yet lets a Remove return within half a second after a real death.
	pingTimeout = (ownPings-1)*pingSpacing + probeTimeout
)

// CheckDeath starts a background check of whether the processes at url have ended, unless that is
// already known or being checked. Call it whenever the URL refuses a connection. If the verdict
// changes, [Host.LivenessChanged] is called.
func (g *Gossip) CheckDeath(url string) {
	if g.members.table.View().Ended(url) == nil && g.members.setCheckingDeath(url, true) {
		g.recheckDeathUntilDropped(url, g.checkDeathOnce)
	}
}

// recheckDeathUntilDropped calls check(url) on a new goroutine. It then looks for a sign of life
// after every deathRecheckInterval, for as long as the process at url counts as ended but is still
// a member.
//
// Between checks there is only a timer and no goroutine, because gossip takes a long time to drop
// many members that die at once (TestJoinsAndLeavesLeakNothing).
func (g *Gossip) recheckDeathUntilDropped(url string, check func(url string)) {
	g.run(func() {
		check(url)
		if view := g.members.table.View(); view.Ended(url) == nil || !view.IsMember(url) {
			g.members.setCheckingDeath(url, false)
			return
		}
		time.AfterFunc(deathRecheckInterval, func() { g.recheckDeathUntilDropped(url, g.recheckDeath) })
	})
}

// recheckDeath looks for a sign of life from the process at url, which counts as ended.
//
// A full check costs two connections, three requests and eight pings. If ten of a hundred processes
// died at once, a thousand full checks a second would starve the survivors. So the members of a large
// cluster together make only about fewMembers full checks per interval, chosen at random
// (TestManyDeathsCostFewExaminations). In all other cases they send a single ping, which is enough
// to notice that a firewall has opened again.
//
// If the firewall has opened only for TCP, pings still fail, but a full check or a gossip connection
// eventually revokes one verdict. The other verdicts may be wrong for the same reason, so all of
// them get a full check after a revocation (TestRevokedVerdictCastsDoubtOnOthers).
func (g *Gossip) recheckDeath(url string) {
	view := g.members.table.View()
	members, ended := len(view.Members()), len(view.Others())-len(view.Awaited())-len(view.OptedOut())
	wasJustRevoked := isWithin(g.revokedAt.Load(), 2*deathRecheckInterval)
	isChosen := members <= fewMembers || rand.N(members*max(ended, 1)) < fewMembers
	switch r := view.Ended(url); {
	case r == nil || wasJustRevoked || isChosen:
		g.checkDeathOnce(url)
	case g.Ping(url, r.Boot):
		g.noteAlive(r.Boot)
	}
}

// checkDeathOnce makes a full check of each process that has the given URL, and reports the results
// to the table of peers.
func (g *Gossip) checkDeathOnce(url string) {
	table, began := g.members.table, clock.Now()
	suspects := g.members.filterLiveOrFailed(func(s *record) bool { return s.URL == url })
	if len(suspects) == 0 {
		return // they have all left or were rejected
	}
	// Connect to the URL. If a process answers, it is alive, even if it refuses the request.
	boot, err := g.host.Probe(g.ctx, url, Active)
	g.noteAlive(boot)
	for _, s := range suspects {
		// The process says that it has left. The news may have been lost in a partition
		// (TestCutOffEndsWhenLostPeersSayThatTheyHaveLeft).
		if wire.HasLeft(err) && s.Boot == boot {
			table.Report(url, boot, peers.AnsweredThatItLeaves)
		}
		if address.Refused(err) && // the URL refuses connections
			g.seemsDead(s) && // so does the gossip port, and no ping is answered
			g.ctx.Err() == nil && // the pings did not fail just because gossip stopped
			table.ReportEnd(url, s.Boot, began) { // the verdict is new
			g.host.LivenessChanged(url)
		}
	}
}

// seemsDead reports whether the gossip port of process s refuses connections, and s answers no ping
// within pingTimeout. This process sends ownPings pings, and asks a few random members, the
// witnesses, to send one each.
func (g *Gossip) seemsDead(s record) bool {
	witnesses := slices.DeleteFunc(slices.Clone(g.members.table.View().Awaited()), func(url string) bool { return url == s.URL })
	rand.Shuffle(len(witnesses), func(i, j int) { witnesses[i], witnesses[j] = witnesses[j], witnesses[i] })

	// The first answer to any ping cancels waitCtx.
	waitCtx, stop := context.WithCancel(g.ctx)
	defer stop()
	goPing := func(isAlive func() bool) {
		g.run(func() {
			if isAlive() {
				stop()
				g.noteAlive(s.Boot) // revokes the verdict if the answer came too late to prevent it
			}
		})
	}
	for i := range ownPings {
		goPing(func() bool { return pause(waitCtx, time.Duration(i)*pingSpacing) && g.ping(s) })
	}
	for _, url := range witnesses[:min(len(witnesses), indirectChecks)] {
		goPing(func() bool { return g.host.AskToPing(g.ctx, url, s.URL, s.Boot) })
	}

	// Try the gossip port while the pings are in flight, and then wait for their answers.
	end := time.Now().Add(pingTimeout)
	return g.refuses(s.addr) && pause(waitCtx, time.Until(end)) && waitCtx.Err() == nil
}

// Ping reports whether the process with the given URL and boot ID answers a UDP ping within 200 ms.
// If gossip does not know the process, Ping sends nothing and returns false.
func (g *Gossip) Ping(url string, boot uint64) (answers bool) {
	return slices.ContainsFunc(g.members.filterLiveOrFailed(func(s *record) bool { return s.URL == url && s.Boot == boot }), g.ping)
}

// ping sends one ping to s, and reports whether it was answered. The ping carries the memberlist
// name of s, which includes the boot ID, so a successor at the same address does not answer it.
func (g *Gossip) ping(s record) (answers bool) {
	addr, err := netip.ParseAddrPort(s.addr)
	if err != nil {
		return false
	}
	var pingErr error
	finished := g.interruptible(func() {
		_, pingErr = g.memberlist.Ping(s.key, net.UDPAddrFromAddrPort(addr))
	})
	return finished && pingErr == nil
}

// refuses reports whether a connection to the gossip address addr is refused because no process
// listens there.
func (g *Gossip) refuses(addr string) bool {
	conn, err := g.sockets.DialTimeout(addr, streamTimeout)
	if err == nil {
		_ = conn.Close()
	}
	return errors.Is(err, gossipnet.ErrAbsent)
}

// noteAlive records that the process with the given boot ID has answered. If the process counted as
// ended, that verdict is revoked.
func (g *Gossip) noteAlive(boot uint64) {
	for _, s := range g.members.filterLiveOrFailed(func(s *record) bool { return s.Boot == boot }) {
		if g.members.table.Report(s.URL, boot, peers.Answered) {
			g.revokedAt.Store(clock.Now())
			g.host.LivenessChanged(s.URL)
		}
	}
}

// filterLiveOrFailed returns copies of the records for which keep returns true. It considers only
// members, processes that may become members, and failed members.
func (l *memberList) filterLiveOrFailed(keep func(*record) bool) []record {
	return l.filter(func(p *record) bool { return (p.standing.isMemberOrCandidate() || p.standing.hasFailed()) && keep(p) })
}

// setCheckingDeath records whether a death check is running for the processes at url, and reports
// whether that changed any record. CheckDeath uses it to avoid starting a second check.
func (l *memberList) setCheckingDeath(url string, isChecking bool) (changed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.mu.records {
		if p.URL == url && p.isCheckingDeath != isChecking {
			p.isCheckingDeath, changed = isChecking, true
		}
	}
	return changed
}
