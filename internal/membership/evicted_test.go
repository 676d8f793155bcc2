package membership

import (
	"bytes"
	"math"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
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
