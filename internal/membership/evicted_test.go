package membership

import (
	"bytes"
	"math"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/memberlist"
)

func TestEvictedProcessReturns(t *testing.T) {
	bubble(t, func(t *testing.T, start startFunc, network *memoryNet) {
		all := startJoined(t, 3, start)
		for _, g := range all {
			g.run(newRingUpdater(g).run)
			g.run(func() { g.reconnect(nil) })
		}
		time.Sleep(2 * time.Second)
		var packet bytes.Buffer
		packet.WriteString("\xf4\x10peercache/1/test\x03")
		if err := codec.NewEncoder(&packet, new(codec.MsgpackHandle)).Encode(struct {
			Incarnation uint32
			Node, From  string
		}{math.MaxUint32, all[1].members.name, "x"}); err != nil {
			t.Fatal(err)
		}
		stranger, err := network.network("10.0.0.9:1").ListenPacket("udp", "10.0.0.9:1")
		if err != nil {
			t.Fatal(err)
		}
		to, _ := net.ResolveUDPAddr("udp", all[0].Addr())
		if _, err := stranger.WriteTo(packet.Bytes(), to); err != nil {
			t.Fatal(err)
		}
		everywhere := func() (n int) {
			for _, g := range all {
				n += len(g.members.all())
			}
			return n
		}
		time.Sleep(5 * time.Second)
		if n := everywhere(); n != 7 {
			t.Errorf("after the packet, three processes know %d members in all, want 7: one is evicted", n)
		}
		before := network.traffic().streams
		time.Sleep(gossipToTheDead + 20*time.Second)
		if n := network.traffic().streams - before; n > 200 { // periodic exchanges and reconnect open some tens
			t.Errorf("%d streams in 80 s, want no exchange for each packet of the evicted process", n)
		}
		if n := everywhere(); n != 9 {
			t.Errorf("80 s later, three processes know %d members in all, want 9", n)
		}
	})
}

// Members forget an evicted process at different times. One that still remembers it would evict it again.
func TestEvictedProcessWaitsUntilAllForget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := withoutMemberlist(t, new(fakeHost), new(recordedLog))
		m, addr := Member{URL: "http://10.0.0.2:8080", Weight: 1, Boot: 1, State: Active}, "10.0.0.2:7946"
		g.members.drop(mustPut(t, g.members, m, addr))
		check := func(when string, want bool) {
			t.Helper()
			if err := (events{g}).NotifyAlive(&memberlist.Node{Name: m.name()}); (err == nil) != want {
				t.Errorf("%s: NotifyAlive = %v, want it taken back: %t", when, err, want)
			}
		}
		for range maxRejoins {
			g.members.noteRejoin(addr, 0)
		}
		check("after exchanges at the same time", true)
		for i := range maxRejoins {
			g.members.noteRejoin(addr, i)
		}
		time.Sleep(gossipToTheDead + probeInterval)
		check("when the first member forgets it", false)
		time.Sleep(10 * time.Second)
		check("when all have forgotten it", true)
	})
}
