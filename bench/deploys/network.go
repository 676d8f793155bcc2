package main

import (
	"context"
	"net"
	"sync"

	"github.com/peercache/peercache"
)

// A network is that of the operating system, except that an attempt to connect to an unreachable address gets neither
// an answer nor a refusal. It is safe for concurrent use.
type network struct {
	unreachable sync.Map // has a key for each host:port
}

// drop makes addresses unreachable. Connections that exist stay as they are.
func (n *network) drop(addresses []string) {
	for _, address := range addresses {
		n.unreachable.Store(address, true)
	}
}

// forNode returns the value for NodeOptions.Network.
func (n *network) forNode() *peercache.Network {
	var lc net.ListenConfig
	return &peercache.Network{
		Dial: n.dial,
		Listen: func(kind, address string) (net.Listener, error) {
			return lc.Listen(context.Background(), kind, address)
		},
		ListenPacket: func(kind, address string) (net.PacketConn, error) {
			return lc.ListenPacket(context.Background(), kind, address)
		},
	}
}

func (n *network) dial(ctx context.Context, kind, address string) (net.Conn, error) {
	if _, ok := n.unreachable.Load(address); ok {
		<-ctx.Done()
		return nil, &net.OpError{Op: "dial", Net: kind, Err: ctx.Err()}
	}
	return new(net.Dialer).DialContext(ctx, kind, address)
}
