package membership

import (
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

func TestFailedMemberThatAnswersPingIsBroughtBackAtOnce(t *testing.T) {
	bubble(t, func(t *testing.T, start startFunc, _ *memoryNet) {
		// The two have not joined, so no other packet or stream passes between them.
		g, other := start("a", 1), start("b", 2)
		g.members.drop(mustPut(t, g.members, other.members.self(), other.Addr()))
		time.Sleep(time.Second)
		if got, want := states(g), "http://a joining"; got != want {
			t.Fatalf("before the packet the members are %s, want %s", got, want)
		}

		g.notePacket(net.UDPAddrFromAddrPort(netip.MustParseAddrPort(other.Addr())))
		synctest.Wait()
		if got, want := states(g), "http://a joining, http://b joining"; got != want {
			t.Errorf("after the packet the members are %s, want %s", got, want)
		}
	})
}
