package peercache

import (
	"context"
	"errors"

	"github.com/peercache/peercache/internal/address"
	"github.com/peercache/peercache/internal/membership"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// A gossipHost is a node as package membership sees it. It implements [membership.Host].
type gossipHost struct{ node *Node }

func (h gossipHost) Install(members []membership.Member) { h.node.rings.install(members) }
func (h gossipHost) Meet(urls []string)                  { h.node.rings.meet(urls) }
func (h gossipHost) Judged(url string)                   { verdicts(h).changed(url) }
func (h gossipHost) Refused(from string)                 { h.node.greeter.Refused(from) }

func (h gossipHost) UnlessLeaving(f func()) bool {
	h.node.mu.Lock()
	defer h.node.mu.Unlock()
	if h.node.phase != phaseJoined {
		return false
	}
	f()
	return true
}

func (h gossipHost) Learn(peer string) {
	if peer == "" {
		h.node.invalidations.BootstrapAlone()
		return
	}
	_ = h.node.invalidations.CatchUp(peer) // which is repeated in the background
}

func (h gossipHost) Probe(ctx context.Context, url string, as membership.State) (boot uint64, err error) {
	hello := h.node.greeter.Hello()
	hello.State, hello.Token = wire.State(as), h.node.greeter.Token(url)
	boot, status, text, err := h.node.requests.Probe(ctx, url, hello)
	switch {
	case err == nil:
		err = wire.StatusError(status, text)
	case as == membership.Joining && transport.IsStranger(err):
		err = wire.StatusError(wire.Status_UNREACHABLE, err.Error()) // both gossip, but can ask each other for nothing
	}
	return boot, err
}

func (h gossipHost) Announce(ctx context.Context, url string, s membership.State) error {
	_, err := h.node.requests.Call(ctx, url, &wire.Request{Op: &wire.Request_Announce{Announce: &wire.Announce{State: wire.State(s)}}})
	if refused, ok := errors.AsType[*wire.RefusedError](err); ok && refused.Status == wire.Status_DRAINING && h.node.counts(url, refused.Boot) {
		return nil // it has left too
	}
	if s <= membership.Active && address.Refused(err) {
		return nil // it is dead, and has no ring
	}
	return err
}
