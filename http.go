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
// service should have one port for users and peers.
//
//	mux.Handle(node.Handler())
//
// The pattern is a single path below the path of the node's URL, so it does not conflict with other routes.
//
// Your server's timeouts do not apply to a peer's [upgraded connection]. [Node.Leave] closes it, and
// http.Server.Shutdown does not. Your server has to follow these rules:
//
//   - It must be listening before Run, Join or SetPeers is called.
//   - It must not shut down until Run or Leave has returned.
//   - Middleware should let the handler hijack the connection, so give a wrapper of the ResponseWriter an Unwrap
//     method.
//   - Nothing in front of the handler may buffer responses, as http.TimeoutHandler does, or rewrite the Host header.
//   - A listener that limits connections must leave room for [the connections of all peers], and for one from each
//     [Client].
//
// [the connections of all peers]: https://github.com/peercache/peercache/blob/main/docs/limits.md#cluster-size
// [upgraded connection]: https://github.com/peercache/peercache/blob/main/docs/kubernetes.md#proxies-and-middleware
func (n *Node) Handler() (pattern string, h http.Handler) { return n.core.Handler() }

// A Network opens a node's connections in place of the operating system: see [NodeOptions].Network. The node resolves
// host names first, so every address is an IP address with a port. All three functions must be set, and must be safe
// for concurrent use.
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
