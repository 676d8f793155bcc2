package cachetest

import (
	"bytes"
	"net"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"time"
)

const (
	// maxQueue limits the packets that wait for a socket's reader, and those
	// that a paused host holds until Resume. Further packets are lost. It is
	// arbitrary: some seconds of gossip, as in a kernel's buffer.
	maxQueue = 1024

	// maxPacket is UDP's limit over IPv4.
	maxPacket = 65507
)

// A socket is a net.PacketConn of a host that behaves like UDP: a packet
// arrives whole or is lost, and sending never waits. The network's mutex guards
// its fields.
type socket struct {
	host          *host
	addr          *net.UDPAddr
	queue         []packet // in the order of arrival
	readDeadline  time.Time
	writeDeadline time.Time
	closed        bool
	changed       signal // for ReadFrom
}

type packet struct {
	from    *socket
	to      netip.AddrPort
	data    []byte
	arrival time.Time
}

func (h *host) listenPacket(network, addr string) (net.PacketConn, error) {
	var s *socket
	err := h.bind(network, addr, "udp", func(port uint16) bool { return h.sockets[port] != nil }, func(port uint16) {
		s = &socket{host: h, addr: &net.UDPAddr{IP: h.ip.AsSlice(), Port: int(port)}}
		h.sockets[port] = s
	})
	if err != nil {
		return nil, err
	}
	return s, nil
}

// deliverLocked adds a packet to the queue of its destination, or drops it.
func (n *network) deliverLocked(now time.Time, p packet) {
	to := n.hosts[p.to.Addr()]
	if to == nil || to.killed {
		return
	}
	s, path := to.sockets[p.to.Port()], n.pathLocked(p.from.host, to)
	if s == nil || path.cut || path.loses() || len(s.queue) >= maxQueue {
		return
	}
	p.arrival = now.Add(path.latency())
	// After packets with the same arrival time: packets of one sender keep
	// their order as long as the delay does not vary.
	i, _ := slices.BinarySearchFunc(s.queue, p, func(q, p packet) int {
		if q.arrival.After(p.arrival) {
			return 1
		}
		return -1
	})
	s.queue = slices.Insert(s.queue, i, p)
	s.changed.wake()
}

// dropCutLocked drops the packets in flight that cannot cross the partition.
func (s *socket) dropCutLocked(now time.Time) {
	s.queue = slices.DeleteFunc(s.queue, func(p packet) bool {
		return p.arrival.After(now) && s.host.net.pathLocked(p.from.host, s.host).cut
	})
}

// ReadFrom waits for the next packet. Bytes that do not fit in b are lost.
func (s *socket) ReadFrom(b []byte) (int, net.Addr, error) {
	n := s.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	for {
		now := time.Now()
		if s.closed {
			return 0, nil, s.opError("read", nil, net.ErrClosed)
		}
		if passed(s.readDeadline, now) {
			return 0, nil, s.opError("read", nil, os.ErrDeadlineExceeded)
		}
		var next time.Time
		if len(s.queue) > 0 && !s.host.paused {
			p := s.queue[0]
			if !p.arrival.After(now) {
				s.queue = slices.Delete(s.queue, 0, 1)
				return copy(b, p.data), p.from.addr, nil
			}
			next = p.arrival
		}
		await(&n.mu, &s.changed, s.readDeadline, next)
	}
}

// WriteTo sends a packet. As with UDP, a lost packet is not an error.
func (s *socket) WriteTo(b []byte, addr net.Addr) (int, error) {
	to, err := netip.ParseAddrPort(addr.String())
	if err != nil {
		return 0, s.opError("write", addr, err)
	}
	n, now := s.host.net, time.Now()
	p := packet{from: s, to: netip.AddrPortFrom(to.Addr().Unmap(), to.Port()), data: bytes.Clone(b)}
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case s.closed:
		return 0, s.opError("write", addr, net.ErrClosed)
	case passed(s.writeDeadline, now):
		return 0, s.opError("write", addr, os.ErrDeadlineExceeded)
	case len(b) > maxPacket:
		return 0, s.opError("write", addr, os.NewSyscallError("sendto", syscall.EMSGSIZE))
	case s.host.killed:
		return 0, s.opError("write", addr, os.NewSyscallError("sendto", syscall.ENETUNREACH))
	case s.host.paused:
		if len(s.host.heldPackets) < maxQueue {
			s.host.heldPackets = append(s.host.heldPackets, p)
		}
	default:
		n.deliverLocked(now, p)
	}
	return len(b), nil
}

func (s *socket) Close() error {
	n := s.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	if s.closed {
		return s.opError("close", nil, net.ErrClosed)
	}
	s.closed, s.queue = true, nil
	delete(s.host.sockets, uint16(s.addr.Port))
	s.changed.wake()
	return nil
}

func (s *socket) LocalAddr() net.Addr                { return s.addr }
func (s *socket) SetDeadline(t time.Time) error      { return s.setDeadlines(&t, &t) }
func (s *socket) SetReadDeadline(t time.Time) error  { return s.setDeadlines(&t, nil) }
func (s *socket) SetWriteDeadline(t time.Time) error { return s.setDeadlines(nil, &t) }

func (s *socket) setDeadlines(read, write *time.Time) error {
	n := s.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	if s.closed {
		return s.opError("set", nil, net.ErrClosed)
	}
	if read != nil {
		s.readDeadline = *read
		s.changed.wake()
	}
	if write != nil {
		s.writeDeadline = *write
	}
	return nil
}

func (s *socket) opError(op string, to net.Addr, err error) error {
	return &net.OpError{Op: op, Net: "udp", Source: s.addr, Addr: to, Err: err}
}
