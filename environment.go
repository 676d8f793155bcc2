package peercache

import (
	"context"

	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/wire"
)

// An environment is a node as package invalidation sees it. It implements [invalidation.Environment]; the caches
// provide Apply, Notify, NotifyLater and DropAll.
type environment struct {
	*engine.Caches
	node *Node
}

func (e environment) ForgetTombstones(before int64) { e.Prune(before, e.Alive) }
func (e environment) Alive(boot uint64) bool        { return e.node.roster.alive(boot) }
func (e environment) Context() context.Context      { return e.node.ctx }
func (e environment) Go(f func()) bool              { return e.node.asMember(f) }

func (e environment) Call(ctx context.Context, peer string, req *wire.Request) (*wire.Response, error) {
	return e.node.requests.Call(ctx, peer, req)
}

func (e environment) Departed(peer string) (at int64, left bool) { return e.node.departed(peer) }
func (e environment) Counts(peer string, boot uint64) bool       { return e.node.counts(peer, boot) }

// AllowsUnverified is false without a secret or TLS in a cluster that gossips. There, only gossip checks
// that a URL is at the same address as the process that claims it. A client has no gossip, and has to
// trust the members.
func (e environment) AllowsUnverified() bool {
	return e.node.secrets != nil || e.node.gossiping() == nil || e.node.client.Load() != nil
}
