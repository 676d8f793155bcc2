package cachetest

// The network of a cluster: its hosts, the rules for the traffic between them,
// and dialing. Connections are in connection.go, packets in packet.go. Nothing
// here owns a goroutine: a reader waits until the time at which its data
// arrives.

import (
	"context"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/peercache/peercache"
)

const (
	// maxBacklog is the number of connections that wait for Accept. Further
	// dials wait until there is room. It is Linux's usual limit.
	maxBacklog = 4096

	// A host takes free ports from this range, the ephemeral ports of IANA.
	firstFreePort, lastFreePort = 49152, 65535
)

// A network connects the hosts of one cluster.
type network struct {
	mu          sync.Mutex // guards the fields below, and those of hosts, listeners and sockets; locked before a connection's mutex, never after it
	hosts       map[netip.Addr]*host
	connections map[*connection]struct{}
	newLink     link // of hosts that are added later
	closed      bool
	changed     signal // the rules changed or a full backlog has room again: waiting dials retry
}

// A host is one node's end of the network: an IP address and the rules for it.
type host struct {
	net *network
	ip  netip.Addr

	// The fields below are guarded by net.mu.

	killed bool
	paused bool
	group  int // hosts of different groups cannot reach each other
	link   link

	listeners   map[uint16]*listener
	sockets     map[uint16]*socket
	nextPort    uint16
	heldPackets []packet // sent while the host was paused
}

// A path holds the rules for one direction between two hosts.
type path struct {
	route
	cut            bool // nothing arrives
	senderPaused   bool // nothing leaves the sender
	receiverPaused bool // the receiver reads nothing
}

func newNetwork() *network {
	return &network{hosts: map[netip.Addr]*host{}, connections: map[*connection]struct{}{}}
}

// host adds a host.
func (n *network) host(ip netip.Addr) *host {
	h := &host{
		net:       n,
		ip:        ip,
		listeners: map[uint16]*listener{},
		sockets:   map[uint16]*socket{},
		nextPort:  firstFreePort,
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	h.link = n.newLink
	n.hosts[ip] = h
	return h
}

// network returns the host's network in the form that a node takes.
func (h *host) network() *peercache.Network {
	return &peercache.Network{Dial: h.dial, Listen: h.listen, ListenPacket: h.listenPacket}
}

func (n *network) pathLocked(from, to *host) path {
	p := path{senderPaused: from.paused, receiverPaused: to.paused}
	if from != to { // a host reaches itself without the network
		p.route = route{from.link, to.link}
		p.cut = from.group != to.group || p.losesAll()
	}
	return p
}

// change changes the rules with f and applies them to all data in flight. Data
// that has already arrived is not affected.
func (n *network) change(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
	now := time.Now()
	for s := range n.connections {
		s.apply(now, n.pathLocked(s.hosts[0], s.hosts[1]), n.pathLocked(s.hosts[1], s.hosts[0]))
	}
	for _, h := range n.hosts {
		for _, l := range h.listeners {
			l.changed.wake()
		}
		for _, s := range h.sockets {
			s.dropCutLocked(now)
			s.changed.wake()
		}
		if !h.paused {
			held := h.heldPackets
			h.heldPackets = nil
			for _, p := range held {
				n.deliverLocked(now, p)
			}
		}
	}
	n.changed.wake()
}

func (n *network) kill(h *host) {
	n.change(func() {
		now := time.Now()
		for s := range n.connections {
			for side := range s.hosts {
				if s.hosts[side] == h {
					s.kill(now, side)
				}
			}
		}
		h.killed, h.paused, h.heldPackets = true, false, nil
		for _, l := range h.listeners {
			l.backlog = nil
		}
		for _, s := range h.sockets {
			s.queue = nil
		}
	})
}

func (n *network) pause(h *host, paused bool) {
	n.change(func() { h.paused = paused && !h.killed })
}

// changeLink applies set to the link of a host. If h is nil, it applies set to
// the links of all hosts, including those that are added later.
func (n *network) changeLink(h *host, set func(*link)) {
	n.change(func() {
		if h != nil {
			set(&h.link)
			return
		}
		set(&n.newLink)
		for _, h := range n.hosts {
			set(&h.link)
		}
	})
}

// partition puts each host in the group that groupOf returns.
func (n *network) partition(groupOf func(*host) int) {
	n.change(func() {
		for _, h := range n.hosts {
			h.group = groupOf(h)
		}
	})
}

// restore resets all rules except kill.
func (n *network) restore() {
	n.change(func() {
		for _, h := range n.hosts {
			h.paused, h.group, h.link = false, 0, link{}
		}
	})
}

// state returns the rules that apply to the host alone.
func (h *host) state() (killed, paused bool, group int) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	return h.killed, h.paused, h.group
}

// close closes every connection, listener and socket.
func (n *network) close() {
	n.mu.Lock()
	n.closed = true
	var ends []interface{ Close() error }
	for s := range n.connections {
		ends = append(ends, &s.ends[0], &s.ends[1])
	}
	for _, h := range n.hosts {
		for _, l := range h.listeners {
			ends = append(ends, l)
		}
		for _, s := range h.sockets {
			ends = append(ends, s)
		}
	}
	n.changed.wake()
	n.mu.Unlock()
	for _, e := range ends {
		_ = e.Close() // fails if it was closed in the meantime
	}
}

// dial connects as TCP does. The handshake takes a round trip. The kernel does
// it, so dials to a paused process succeed. A dial waits while a partition
// separates the hosts, while this host is paused, and while the backlog is full.
// It also waits if the target is paused and does not listen at the port: a
// stopped process could not have closed its listener.
func (h *host) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	fail := func(err error) (net.Conn, error) {
		return nil, &net.OpError{Op: "dial", Net: network, Addr: plainAddr{network, addr}, Err: err}
	}
	if network != "tcp" && network != "tcp4" {
		return fail(net.UnknownNetworkError(network))
	}
	target, err := netip.ParseAddrPort(addr)
	if err != nil {
		return fail(err)
	}
	target = netip.AddrPortFrom(target.Addr().Unmap(), target.Port())
	n, reached := h.net, false
	for {
		if err := ctx.Err(); err != nil {
			return fail(err)
		}
		n.mu.Lock()
		var p path
		var l *listener
		to := n.hosts[target.Addr()]
		if to != nil {
			p = n.pathLocked(h, to)
			if !to.killed {
				l = to.listeners[target.Port()]
			}
		}
		switch {
		case n.closed:
			n.mu.Unlock()
			return fail(net.ErrClosed)
		case h.killed:
			n.mu.Unlock()
			return fail(os.NewSyscallError("connect", syscall.ENETUNREACH))
		case h.paused || p.cut || p.receiverPaused && l == nil || l != nil && len(l.backlog) >= maxBacklog:
			changed := n.changed.wait()
			n.mu.Unlock()
			reached = false
			select {
			case <-changed:
			case <-ctx.Done():
			}
		case !reached && p.route != route{}:
			n.mu.Unlock()
			reached = true
			timer := time.NewTimer(p.handshake())
			select {
			case <-timer.C:
			case <-ctx.Done():
			}
			timer.Stop()
		case l == nil:
			n.mu.Unlock()
			return fail(os.NewSyscallError("connect", syscall.ECONNREFUSED))
		default:
			local := netip.AddrPortFrom(h.ip, h.freePortLocked(func(port uint16) bool { return h.listeners[port] != nil }))
			s := newConnection(n, [2]*host{h, to}, [2]netip.AddrPort{local, target}, p, n.pathLocked(to, h))
			n.connections[s] = struct{}{}
			l.backlog = append(l.backlog, &s.ends[1])
			l.changed.wake()
			n.mu.Unlock()
			return &s.ends[0], nil
		}
	}
}

// forget removes a connection that both ends have closed.
func (n *network) forget(s *connection) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.connections, s)
}

// bind chooses the port for addr, which must be an address of this host, and
// calls use with it while holding the lock. network must be proto or its form
// for IPv4, such as tcp4.
func (h *host) bind(network, addr, proto string, taken func(port uint16) bool, use func(port uint16)) error {
	fail := func(err error) error {
		return &net.OpError{Op: "listen", Net: network, Addr: plainAddr{network, addr}, Err: err}
	}
	if network != proto && network != proto+"4" {
		return fail(net.UnknownNetworkError(network))
	}
	at, err := h.listenAddr(addr)
	if err != nil {
		return fail(err)
	}
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	if h.net.closed {
		return fail(net.ErrClosed)
	}
	port := at.Port()
	if port == 0 {
		port = h.freePortLocked(taken)
	} else if taken(port) {
		return fail(os.NewSyscallError("bind", syscall.EADDRINUSE))
	}
	use(port)
	return nil
}

// listenAddr returns the address to listen at for addr. Port 0 stands for any
// free port.
func (h *host) listenAddr(addr string) (netip.AddrPort, error) {
	a, err := netip.ParseAddrPort(addr)
	if err != nil {
		return netip.AddrPort{}, err
	}
	if ip := a.Addr().Unmap(); ip != h.ip && !ip.IsUnspecified() {
		return netip.AddrPort{}, os.NewSyscallError("bind", syscall.EADDRNOTAVAIL)
	}
	return netip.AddrPortFrom(h.ip, a.Port()), nil
}

// freePortLocked chooses a free port. A port is not reused soon, so a peer that
// remembers an old address does not reach another listener there.
func (h *host) freePortLocked(taken func(port uint16) bool) uint16 {
	for {
		port := h.nextPort
		if h.nextPort == lastFreePort {
			h.nextPort = firstFreePort
		} else {
			h.nextPort++
		}
		if !taken(port) {
			return port
		}
	}
}

// plainAddr is a net.Addr for any text, even if it is not a valid address.
type plainAddr struct{ network, addr string }

func (a plainAddr) Network() string { return a.network }
func (a plainAddr) String() string  { return a.addr }

// A signal wakes all goroutines that wait for a condition, so that they check
// it again. The mutex that guards the condition guards the signal too. It is a
// channel and not a sync.Cond, so that a timer can end the wait.
type signal struct{ woken chan struct{} }

func (s *signal) wait() <-chan struct{} {
	if s.woken == nil {
		s.woken = make(chan struct{})
	}
	return s.woken
}

func (s *signal) wake() {
	if s.woken != nil {
		close(s.woken)
		s.woken = nil
	}
}

// await unlocks mu and waits for sig or for the earliest of the times,
// whichever comes first. It then locks mu again. A zero time means no limit.
func await(mu *sync.Mutex, sig *signal, times ...time.Time) {
	woken := sig.wait()
	mu.Unlock()
	defer mu.Lock()
	var first time.Time
	for _, t := range times {
		if first.IsZero() || !t.IsZero() && t.Before(first) {
			first = t
		}
	}
	if first.IsZero() {
		<-woken
		return
	}
	timer := time.NewTimer(time.Until(first))
	defer timer.Stop()
	select {
	case <-woken:
	case <-timer.C:
	}
}

// passed reports whether a deadline has passed. A zero deadline never does.
func passed(deadline, now time.Time) bool {
	return !deadline.IsZero() && !now.Before(deadline)
}
