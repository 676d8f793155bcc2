package membership

import (
	"fmt"
	"log"
	"time"

	"github.com/hashicorp/memberlist"
)

// This file configures memberlist, and gives the reason for each value.
//
// memberlist detects failures as follows. Each member probes one other member per interval. If the
// probe fails, it asks a few members to probe for it, and if they fail too, it gossips a suspicion.
// A member that does not refute the suspicion in time is declared dead. With the Lifeguard
// extensions, a member that seems unhealthy itself probes more slowly.
//
// Noticing a death thus takes the time until some member probes the dead one, plus one probe
// interval, plus the suspicion timeout: about 3 s with up to ten members. It must take longer than
// the longest pause that a live process should survive. Requests do not wait for it, because they
// have their own timeouts and circuit breakers.

const (
	// probeInterval is the time between two probes by one member. It is a quarter of the shortest
	// suspicion timeout, so that a suspect is probed about four more times before it is declared
	// dead. The timeout is longer with over ten members, or if nobody confirms the suspicion.
	probeInterval = 500 * time.Millisecond

	// probeTimeout is how long a probe waits for its answer. It must be at most 0.4 times
	// probeInterval. The members that are asked to repeat a failed probe wait this long too, and
	// their negative answers must still arrive within the interval. Otherwise Lifeguard takes every
	// death as a sign that this process itself is unhealthy.
	probeTimeout = 200 * time.Millisecond

	// indirectChecks is how many members are asked to repeat a failed probe. It is memberlist's
	// default. One would be too few, because that member may be faulty itself.
	indirectChecks = 3

	// suspicionMult scales the suspicion timeout. A suspect has 2 s to refute with up to ten members,
	// and 4 s with a hundred. That is longer than the pauses of garbage collection or of a throttled
	// container.
	suspicionMult = 4

	// suspicionMaxMult multiplies the suspicion timeout if no other member confirms the suspicion.
	// If only one member cannot reach another, the fault is more likely its own.
	suspicionMaxMult = 3

	// awarenessMaxMult limits how far Lifeguard stretches probeInterval. A process that is short of
	// CPU time still probes every 2 s, and so still notices deaths.
	awarenessMaxMult = 4

	// A member sends its news to gossipNodes others every gossipInterval. A change then reaches 200
	// members in about 0.4 s. That costs each at most 30 packets per second, and none while nothing
	// changes. A process that is short of CPU time sends fewer (see starved.go).
	gossipInterval = 100 * time.Millisecond
	gossipNodes    = 3

	// retransmitMult makes each of n members pass on a piece of news 8 * ceil(log10(n+1)) times. The
	// recipients are random, so a member can be missed even if no packet is lost, and then waits 15 s
	// for the next full exchange. With memberlist's default of 4, that happened to 3 of 100 changes
	// among 8 or 9 members; with 8, to none of 400. The price is that leaving takes 0.2 s, twice as
	// long.
	retransmitMult = 8

	// pushPullInterval is the time between full exchanges of member lists, which also make up for
	// lost packets. A list of 200 members has 70 kB. With more than 32 members, memberlist stretches
	// the interval, to 60 s with 200.
	pushPullInterval = 15 * time.Second

	// streamTimeout limits a TCP dial, and the reading or writing of a member list. These normally
	// take milliseconds, and a joining process waits this long for a dead seed.
	streamTimeout = 2 * time.Second

	// gossipToTheDead is how long memberlist keeps gossiping to a member that it has declared dead.
	// A member that was only cut off can refute its death in that time, without joining again.
	gossipToTheDead = time.Minute

	// packetBytes limits the UDP payload, and is the same as memberlist's default. memberlist adds a
	// checksum afterwards, so a payload can have 1,405 bytes. With the UDP and IP headers, such a
	// packet has 1,433 bytes, or 1,453 with IPv6. That fits Ethernet, and VXLAN if the packet uses
	// IPv4, but is fragmented in a tunnel with a smaller MTU, such as WireGuard's 1,420. Packets are
	// that full only while many members change. If their fragments are dropped, other packets and the
	// full exchange bring the news.
	packetBytes = 1400
)

// newMemberlistConfig returns the configuration for memberlist.Create, and stores it in g.config.
// Each call allocates a new one, because Create modifies and keeps it.
func (g *Gossip) newMemberlistConfig(keys [][]byte) (*memberlist.Config, error) {
	c := memberlist.DefaultLANConfig() // gives defaults to fields that a later memberlist adds
	c.Name = g.members.name
	if len(keys) > 0 {
		var err error
		// The first key encrypts. Messages that none of the keys decrypts are dropped.
		if c.Keyring, err = memberlist.NewKeyring(keys, keys[0]); err != nil {
			return nil, fmt.Errorf("peercache: setting up gossip encryption: %w", err)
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
	// memberlist's LZW compression would use 64 KiB of memory for each packet of a few hundred bytes.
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
