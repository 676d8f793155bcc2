package membership

import (
	"fmt"
	"log"
	"time"

	"github.com/hashicorp/memberlist"
)

// The configuration of memberlist. To notice a death takes the time until some member probes the
// dead one, plus one probe interval, plus the time for which a member is only suspected. That is
// about 3 s with up to ten members. It cannot be shorter than the longest pause that a live process
// should survive. Requests do not wait for it: they have their own timeouts and circuit breakers.
const (
	// A quarter of the time for which a member is suspected, so that it is probed four more times
	// before it is declared dead.
	probeInterval = 500 * time.Millisecond
	// At most 0.4 of probeInterval. After a direct probe has failed, other members are asked to
	// probe, and each of them waits this long too. Their negative answers must arrive within the
	// interval. Otherwise Lifeguard takes every death for a sign that this process itself is
	// unhealthy.
	probeTimeout = 200 * time.Millisecond
	// How many other members are asked to probe after a failed probe. It is memberlist's default,
	// and more than one because a member that is asked may be faulty itself.
	indirectChecks = 3
	// 2 s to deny a suspicion with up to ten members, 4 s with a hundred: longer than a
	// garbage collection or a throttled container pauses.
	suspicionMult = 4
	// If no other member confirms a suspicion, it lasts three times as long: a member that alone
	// misses another is more likely to be the faulty one.
	suspicionMaxMult = 3
	// A starved process probes every 2 s at worst, and still notices deaths.
	awarenessMaxMult = 4
	// Three members every 100 ms: 200 members hear of a change in about 0.4 s, for at most
	// 30 packets a second, and none while nothing changes. A starved process sends fewer: see starved.go.
	gossipInterval = 100 * time.Millisecond
	gossipNodes    = 3
	// Each member passes news on 8 * ceil(log10(n+1)) times, twice memberlist's default. The
	// recipients are random: with 4, 3 of 100 changes among 8 or 9 members missed one of
	// them until the next full exchange, 15 s later, though no packet was lost; with 8,
	// none of 400 did. Leaving takes 0.2 s, twice as long.
	retransmitMult = 8
	// The full exchange, which also repairs the loss of packets. The states of 200 members are
	// 70 kB. With more than 32 members memberlist waits longer: 60 s with 200.
	pushPullInterval = 15 * time.Second
	// For a dial, and for a read or write of states. These take milliseconds if all is
	// well, and joining waits this long for a dead seed.
	streamTimeout = 2 * time.Second
	// How long a member that was cut off is still told of its death, and can deny it
	// without joining again.
	gossipToTheDead = time.Minute
	// The payload of the largest packet, as in memberlist's default. With the headers of UDP and IP it has 1,428 bytes, or 1,448 with IPv6.
	// That fits Ethernet and VXLAN, but is fragmented in a tunnel with a smaller MTU, such as WireGuard's 1,420. Packets are that
	// full only while many members change. If their fragments are dropped, other packets and the full exchange bring the news.
	packetBytes = 1400
)

// profile returns a new configuration each time, since memberlist.Create writes to it and
// keeps it.
func (g *Gossip) profile(keys [][]byte) (*memberlist.Config, error) {
	c := memberlist.DefaultLANConfig() // for fields that a later memberlist adds
	c.Name = g.members.name
	if len(keys) > 0 {
		var err error
		if c.Keyring, err = memberlist.NewKeyring(keys, keys[0]); err != nil { // messages of other keys are dropped
			return nil, fmt.Errorf("peercache: keys of gossip: %w", err)
		}
	}
	c.Transport = g.sockets
	c.BindPort = int(g.sockets.Addr().Port())
	c.ProbeInterval = probeInterval
	c.ProbeTimeout = probeTimeout
	c.IndirectChecks = indirectChecks
	c.SuspicionMult = suspicionMult
	c.SuspicionMaxTimeoutMult = suspicionMaxMult
	c.AwarenessMaxMultiplier = awarenessMaxMult
	c.GossipInterval = gossipInterval
	c.GossipNodes = gossipNodes
	c.RetransmitMult = retransmitMult
	c.PushPullInterval = pushPullInterval
	c.TCPTimeout = streamTimeout
	c.GossipToTheDeadTime = gossipToTheDead
	c.UDPBufferSize = packetBytes - g.sockets.PacketOverhead()
	// Its LZW takes 64 KiB of memory for each packet of a few hundred bytes.
	c.EnableCompression = false
	c.Logger = log.New(g.log, "", 0)
	c.Delegate = events{g}
	c.Events = events{g}
	c.Merge = events{g}
	c.Alive = events{g}
	c.Ping = g.udp
	g.config = c
	return c, nil
}
