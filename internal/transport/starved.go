package transport

import (
	"context"
	"errors"

	"github.com/peercache/peercache/internal/wire"
)

// Some requests go to all peers at once: a process tells them that it has joined, and syncs with them after a join, after a pause,
// and when it fears that it is cut off. In a large cluster, most of these requests need a new connection.
//
// If the process is short of CPU time, a hundred TLS handshakes share what it has, and none ends within its time limit. The requests
// are repeated, and the answers to the probes of gossip wait behind the handshakes. So a starved process makes only a few of these
// connections at a time. A request whose time ends while it waits has cost nothing (TestStarvedProcessConnectsToFewPeersAtATime).
//
// The requests of users and those of a leave never wait. The process may only be busy with other goroutines, and then many
// handshakes at once are faster.

// starvedHandshakes is how many connections a starved process makes at a time for its background requests. It is more than one,
// because each handshake also waits for the peer.
const starvedHandshakes = 2

// isBackground reports whether a request is a sync, announces a join, or asks what has become of a former member.
func isBackground(req *wire.Request) bool {
	return req.GetSync() != nil || req.GetMembers() != nil || req.GetAnnounce().GetState() == wire.State_ACTIVE
}

// connectInTurn makes the connection for small requests, unless it exists, as soon as fewer than starvedHandshakes calls do the same.
func (p *peer) connectInTurn(ctx context.Context) error {
	connector := p.connector(false)
	if connector.live.Load() != nil {
		return nil
	}
	select {
	case p.transport.connecting <- struct{}{}:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	defer func() { <-p.transport.connecting }()
	if _, err := connector.connect(ctx); !errors.Is(err, errPost) {
		return err
	}
	return nil // requests go by plain HTTP
}
