package peercache

import (
	"cmp"
	"context"
	"net"
	"net/http"

	"github.com/peercache/peercache/internal/membership"
)

// Nodes reach each other over HTTP. This file has the two places where a program takes part in that: the handler, and the
// network below it. internal/transport carries the requests, and internal/node/session.go says what each of them means.

// Handler returns the HTTP handler that answers this process's peers, and the pattern to mount it at. Use it if your
// service should have one port for users and peers. A node with [NodeOptions].Serve does not need it.
//
//	mux.Handle(node.Handler())
//
// The pattern is a single path below the path of the node's URL, so it does not conflict with other routes.
//
// Peers [upgrade their connections], as WebSockets do. So middleware around the handler should let it hijack the
// connection, and must not buffer responses. With a Secret or TLS, peers cannot talk without the upgrade.
//
// [upgrade their connections]: https://github.com/peercache/peercache/blob/main/docs/reference/nodes.md#handler
func (n *Node) Handler() (pattern string, h http.Handler) { return n.core.Handler() }

// A Network opens a node's connections in place of the operating system, for example through a user-space VPN, or in
// the memory of a test. The node resolves host names first, so every address is an IP address with a port. All three
// functions must be set, and must be safe for concurrent use.
type Network struct {
	// Dial connects to addr; network is "tcp". It must return soon after ctx ends.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)

	// Listen accepts connections for gossip, and for NodeOptions.Serve; network is "tcp". Port 0 picks
	// a free port, which the listener's Addr returns.
	Listen func(network, addr string) (net.Listener, error)

	// ListenPacket sends and receives the packets of gossip; network is "udp".
	ListenPacket func(network, addr string) (net.PacketConn, error)
}

// orSystem returns the network, or that of the operating system if it is nil.
func (n *Network) orSystem() *Network {
	return cmp.Or(n, (*Network)(membership.SystemNetwork()))
}
