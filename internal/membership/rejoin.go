package membership

import (
	"net"
	"time"

	"github.com/peercache/peercache/internal/clock"
)

// A failed member that sends packets is alive. This file brings it back.

const (
	// rejoinPause is the least time between two attempts that packets cause. Attempts overlap, because one whose
	// first segment is lost waits for a second. At most 16 run at once: each ends within twice streamTimeout.
	rejoinPause = 250 * time.Millisecond

	// maxRejoins is how many exchanges of member lists may succeed in a row without bringing the member back. A live
	// member needs two: in the first it learns that it was declared dead, and in the second it refutes that. A member
	// that a forged packet has evicted cannot refute it (see announceChanges), and can return only after all members
	// have forgotten it (TestEvictedProcessReturns).
	maxRejoins = 8
)

// notePacket is called for each packet. If the packet comes from the address of a failed member, rejoinRevived contacts
// that member soon.
func (g *Gossip) notePacket(from net.Addr) {
	g.udp.notePacket()
	udp, ok := from.(*net.UDPAddr)
	if !ok {
		return
	}
	addr := udp.String()
	if _, ok := g.members.mayRejoin(addr); ok {
		select {
		case g.revived <- addr:
		default: // a live process sends more
		}
	}
}

// rejoinRevived exchanges member lists with failed members that send packets, until gossip stops. Gossip alone
// may never bring such a member back, and reconnect tries it only by chance:
//
//  1. the member denies a suspicion with incarnation 8, and the packets to this process are lost;
//  2. this process declares incarnation 7 dead;
//  3. the member ignores that as old news, and does not deny it (TestPacketLossKeepsNoMemberOutForLong).
func (g *Gossip) rejoinRevived() {
	for {
		select {
		case addr := <-g.revived:
			if before, ok := g.members.mayRejoin(addr); ok { // the last attempt may have brought it back
				g.run(func() {
					if n, _ := g.join([]string{addr}); n > 0 { // otherwise the next packet repeats it
						g.members.noteRejoin(addr, before)
					}
				})
				g.pause(rejoinPause)
			}
		case <-g.ctx.Done():
			return
		}
	}
}

// mayRejoin reports whether a failed member has gossiped at an address, and an exchange may bring it back. It also
// returns the count of exchanges so far.
func (l *memberList) mayRejoin(addr string) (rejoins int, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, m := range l.mu.failed.byURL {
		if m.addr == addr && (m.rejoins < maxRejoins || m.rejoins < 2*maxRejoins && l.isForgottenLocked(m)) {
			return m.rejoins, true
		}
	}
	return 0, false
}

// noteRejoin counts an exchange with the failed member at an address. before is the count when it began. Exchanges
// that overlap count once: all of them may have read the member's state before it denied its death.
func (l *memberList) noteRejoin(addr string, before int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for url, m := range l.mu.failed.byURL {
		if m.addr == addr && m.rejoins == before {
			m.rejoins++
			l.mu.failed.byURL[url] = m
		}
	}
}

// isEvicted reports whether the process with this name cannot deny its death, and some member may still remember
// that. If this process took it back now, that member would evict it for another minute
// (TestEvictedProcessWaitsUntilAllForget).
func (l *memberList) isEvicted(name string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for url, m := range l.mu.failed.byURL {
		if m.rejoins >= maxRejoins && !l.isForgottenLocked(m) && name == (Member{URL: url, Boot: m.boot}).name() {
			return true
		}
	}
	return false
}

// isForgottenLocked reports whether the memberlist of each member has forgotten m. It forgets the dead at the end of
// a round of probes, which has one for each member. Two rounds, and 2 s for the news of the death, leave a reserve.
func (l *memberList) isForgottenLocked(m failedMember) bool {
	round := time.Duration(2+len(l.mu.peers)) * probeInterval
	return time.Duration(clock.Now()-m.since) > gossipToTheDead+2*round+2*time.Second
}
