package address

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"time"
)

const (
	// freshTime is how long a look-up may take if the host's last addresses are known (arbitrary: a
	// name server nearby takes a few milliseconds).
	freshTime = 50 * time.Millisecond

	// MaxLookup bounds a look-up that goes on in the background. Most resolvers wait 5 seconds for a name server that is
	// down before they ask the next, and may do so for several search domains.
	MaxLookup = 30 * time.Second

	// maxNames bounds the hosts that are remembered: as many as a cluster can have nodes.
	maxNames = 4096
)

// Names looks up hosts, and remembers their last addresses in case a name server is slow or fails. The
// zero value is ready. Its method is safe for concurrent use.
type Names struct {
	mu    sync.Mutex // guards the map
	addrs map[string][]netip.Addr
}

// Lookup is like the function [Lookup]. If it returns remembered addresses, it goes on looking up in the
// background, so that the next call returns the new ones. It also goes on if ctx ends: see [WithLifetime].
func (n *Names) Lookup(ctx context.Context, host string) ([]netip.Addr, error) {
	if _, err := netip.ParseAddr(host); err == nil {
		return Lookup(ctx, host)
	}
	n.mu.Lock()
	last := n.addrs[host]
	n.mu.Unlock()
	var slow <-chan time.Time // never, if there is nothing to return instead
	if last != nil {
		timer := time.NewTimer(freshTime)
		defer timer.Stop()
		slow = timer.C
	}
	type result struct {
		addrs []netip.Addr
		err   error
	}
	found := make(chan result, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), MaxLookup)
		defer cancel()
		if lifetime, ok := ctx.Value(lifetimeKey{}).(context.Context); ok {
			defer context.AfterFunc(lifetime, cancel)()
		}
		addrs, err := lookUpWith(ctx, net.DefaultResolver, host) // all dials of a host share one query
		if err == nil && len(addrs) > 0 {
			n.remember(host, addrs)
		}
		found <- result{addrs, err}
	}()
	select {
	case r := <-found:
		if r.err != nil && last != nil {
			return last, nil
		}
		return r.addrs, r.err
	case <-slow:
		return last, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

type lifetimeKey struct{}

// WithLifetime returns a context under which the background look-ups of [Names] end when lifetime does. It is a value of the
// context, because nothing else of a request reaches the dialer of an http.Transport.
func WithLifetime(ctx, lifetime context.Context) context.Context {
	return context.WithValue(ctx, lifetimeKey{}, lifetime)
}

func (n *Names) remember(host string, addrs []netip.Addr) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.addrs == nil || len(n.addrs) >= maxNames {
		n.addrs = make(map[string][]netip.Addr)
	}
	n.addrs[host] = addrs
}
