package peercache

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/ring"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// joinExpected is how long after its first use a node should have peers (arbitrary: an orderly start takes
// less).
const joinExpected = 8 * time.Second

// A cluster is a node as its caches see it, whether it is a member or a client. It implements [engine.Cluster].
type cluster struct {
	node *Node
	used sync.Once // see ExpectJoin
}

func (c *cluster) Rings() *atomic.Pointer[ring.Ring]   { return &c.node.rings.current }
func (c *cluster) Protocol() *invalidation.Protocol    { return c.node.invalidations }
func (c *cluster) Logger() *slog.Logger                { return c.node.logger }
func (c *cluster) Go(f func()) bool                    { return c.node.background(f) }
func (c *cluster) Ask(peer string, q *transport.Query) { c.node.sender().Ask(peer, q) }
func (c *cluster) RoundTrip(peer string) time.Duration { return c.node.sender().RoundTrip(peer) }

func (c *cluster) Admit(peer string) bool {
	return !c.node.invalidations.HasEnded(peer) && c.node.sender().Admit(peer)
}

func (c *cluster) Healthy(peer string) bool {
	return !c.node.invalidations.HasEnded(peer) && c.node.sender().Healthy(peer)
}

func (c *cluster) Request(ctx context.Context, peer string, req *wire.Request) (*wire.Response, error) {
	return c.node.sender().Call(ctx, peer, req)
}

func (c *cluster) Lifetime() context.Context {
	if client := c.node.client.Load(); client != nil {
		return client.ctx
	}
	return c.node.ctx
}

func (c *cluster) Refresh(ctx context.Context) *ring.Ring {
	if client := c.node.client.Load(); client != nil && c.node.ctx.Err() != nil { // until Leave has ended, gossip keeps the view up to date
		client.refreshIf(ctx, client.isOutdated)
	}
	return c.node.view()
}

// ExpectJoin warns if the node still has no peers some time after the first load or change.
func (c *cluster) ExpectJoin() {
	c.used.Do(func() {
		time.AfterFunc(joinExpected, func() {
			if n := c.node; n.isIdle() {
				n.logger.Warn("peercache: the caches are used, and the node has not joined: it shares nothing with other processes: "+
					"call Node.Join or Node.SetPeers, and check the error", "url", n.self.URL)
			}
		})
	})
}
