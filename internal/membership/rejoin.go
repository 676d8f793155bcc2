package membership

import (
	"context"
	"net"
	"time"
)

// A failed member that sends packets is alive. This file brings it back.

// rejoinPause is the least time between two attempts that packets cause. Attempts overlap, because one whose
// first segment is lost waits for a second. At most 16 run at once: each ends within twice streamTimeout.
const rejoinPause = 250 * time.Millisecond

// rejoinDelay is the time from a packet to the attempt, unless the failed member answers a ping sooner. Without an answer, the packet
// may be the introduction of a new process at the member's address, and memberlist needs a moment to read it. Otherwise half of all
// members would exchange lists with a process that restarts (TestIntroductionAtAddressOfFailedMemberCausesNoExchanges).
const rejoinDelay = 25 * time.Millisecond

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
			began := time.Now()
			if !g.awaitFailedMember(addr) {
				return
			}
			if before, ok := g.members.mayRejoin(addr); ok { // the last attempt may have brought it back
				g.run(func() {
					if n, _ := g.join([]string{addr}); n > 0 { // otherwise the next packet repeats it
						g.members.noteRejoin(addr, before)
					}
				})
				wait := rejoinPause
				if g.mustSaveWork() {
					wait = starvedRejoinPause
				}
				g.pause(wait - time.Since(began))
			}
		case <-g.ctx.Done():
			return
		}
	}
}

// awaitFailedMember waits until the failed member at an address has answered a ping, for rejoinDelay at most
// (TestFailedMemberThatAnswersPingIsBroughtBackAtOnce). It returns false if gossip stops.
func (g *Gossip) awaitFailedMember(addr string) bool {
	waiting, stop := context.WithCancel(g.ctx)
	defer stop()
	for _, p := range g.members.filter(func(p *record) bool { return p.standing.hasFailed() && p.addr == addr }) {
		g.run(func() {
			if g.ping(p) {
				stop()
			}
		})
	}
	pause(waiting, rejoinDelay)
	return g.ctx.Err() == nil
}
