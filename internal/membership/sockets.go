package membership

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/peercache/peercache/internal/address"
)

// sockets connect memberlist to a Network: a TCP listener and a UDP socket with the same
// port, and every stream that was accepted or dialed.
//
// Not memberlist's own NetTransport: it knows no other network than the operating system's,
// hands packets over an unbuffered channel, and leaves streams open when it is shut down.
type sockets struct {
	network  *Network
	listener net.Listener
	conn     net.PacketConn
	bound    netip.AddrPort
	report   func(slog.Level, string)

	// These are set before serve.
	advertised  netip.AddrPort
	credentials *credentials
	refused     func(from string)
	answered    func(boot uint64, at net.Addr) error // notes which process is at the other end of a stream, or refuses it
	received    func(from net.Addr)                  // notes a packet of this cluster; must not block
	absent      func(addr string)                    // if set, it notes an address that has refused a connection
	taken       func(addr string)                    // if set, it notes an address at which a process of another cluster has answered

	streams chan net.Conn           // accepted ones; unbuffered: memberlist always reads it
	packets chan *memberlist.Packet // never closed: memberlist would take nil for a packet

	ctx    context.Context // ends with the sockets, and every dial with it; belongs to no call, so it is kept here
	cancel context.CancelFunc
	wg     sync.WaitGroup // the two readers, and the checks of accepted streams
	freed  chan struct{}  // room for one: an accepted stream was closed

	withdrawn atomic.Bool // the listener is closed, and no stream is opened

	mu struct {
		sync.Mutex
		closed bool
		open   map[*stream]struct{}
	}
}

var _ memberlist.NodeAwareTransport = (*sockets)(nil)

const (
	// Another process may take the port for UDP after it was found free for TCP. Ten misses
	// in a row are no accident.
	bindAttempts = 10

	// The wait after an accept or a read that failed. It is short, since one aborted
	// connection must not delay the next. It doubles, since being out of file descriptors
	// lasts and must not burn a core.
	minReadPause = 5 * time.Millisecond
	maxReadPause = time.Second

	maxDatagram = 64 << 10 // the limit of IP; a longer one cannot arrive

	// A tenth of a second at 2,500 packets a second, many times as many as 200 members send.
	packetQueue = 256
)

// listen binds both sockets. The caller starts the readers with serve and ends all with
// close.
func listen(network *Network, want netip.AddrPort, report func(slog.Level, string)) (*sockets, error) {
	s := &sockets{
		network: network,
		report:  report,
		streams: make(chan net.Conn),
		packets: make(chan *memberlist.Packet, packetQueue),
		freed:   make(chan struct{}, 1),
	}
	var err error
	for range bindAttempts {
		if err = s.bind(want); err == nil || want.Port() != 0 {
			break
		}
	}
	switch {
	case address.IsErrno(err, syscall.EADDRNOTAVAIL):
		return nil, fmt.Errorf("peercache: gossip address %s: %w: set NodeOptions.Gossip to an address of this machine, or to 0.0.0.0 "+
			"(IPv6: [::]) and a port if the node's URL has an address that is translated", want, err)
	case address.IsErrno(err, syscall.EADDRINUSE) && want.Port() != 0:
		return nil, fmt.Errorf("peercache: gossip address %s: %w: another process listens there, "+
			"perhaps one that is leaving its cluster: wait until it has ended, or set NodeOptions.Gossip to another port (0 picks one)", want, err)
	case err != nil:
		return nil, fmt.Errorf("peercache: gossip address %s: %w", want, err)
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.mu.open = make(map[*stream]struct{})
	return s, nil
}

func (s *sockets) bind(want netip.AddrPort) error {
	listener, err := s.network.Listen("tcp", want.String())
	if err != nil {
		return err
	}
	bound, err := netip.ParseAddrPort(listener.Addr().String())
	if err != nil {
		return errors.Join(err, listener.Close())
	}
	// The address as it was asked for: a listener on 0.0.0.0 says that it is on [::].
	conn, err := s.network.ListenPacket("udp", netip.AddrPortFrom(want.Addr(), bound.Port()).String())
	if err != nil {
		return errors.Join(err, listener.Close())
	}
	s.listener, s.conn, s.bound = listener, conn, bound
	return nil
}

// serve starts the readers.
func (s *sockets) serve() {
	s.wg.Go(s.acceptStreams)
	s.wg.Go(s.readPackets)
}

func (s *sockets) readPackets() {
	buf := make([]byte, maxDatagram)
	var pause time.Duration
	for {
		n, from, err := s.conn.ReadFrom(buf)
		at := time.Now() // before anything else: round trips are computed from it
		if err != nil {
			if !s.retry("reading a packet", err, &pause) {
				return
			}
			continue
		}
		pause = 0
		if n == 0 {
			continue
		}
		content, ok := s.credentials.open(buf[:n])
		if !ok { // not queued: a flood of strangers' packets keeps out none of a member
			s.refused(from.String())
			continue
		}
		s.received(from)
		select {
		case s.packets <- &memberlist.Packet{Buf: bytes.Clone(content), From: from, Timestamp: at}: // memberlist keeps Buf
		default: // memberlist is too slow: if this waited, the socket's buffer would drop packets instead, only later
		}
	}
}

// retry waits for the next attempt of an operation that has just failed with err. It
// returns false as soon as the sockets are closed.
func (s *sockets) retry(operation string, err error, pause *time.Duration) bool {
	if s.ctx.Err() != nil {
		return false
	}
	s.report(slog.LevelWarn, operation+": "+err.Error())
	*pause = min(max(2**pause, minReadPause), maxReadPause)
	timer := time.NewTimer(*pause)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-s.ctx.Done():
		return false
	}
}

// FinalAdvertiseAddr returns the address that others are told.
func (s *sockets) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return s.advertised.Addr().AsSlice(), int(s.advertised.Port()), nil
}

// PacketCh has the packets that arrived.
func (s *sockets) PacketCh() <-chan *memberlist.Packet { return s.packets }

// StreamCh has the streams that were accepted.
func (s *sockets) StreamCh() <-chan net.Conn { return s.streams }

// WriteToAddress is WriteTo.
func (s *sockets) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	return s.WriteTo(b, a.Addr)
}

// WriteTo sends one packet to addr.
func (s *sockets) WriteTo(b []byte, addr string) (time.Time, error) {
	err := s.send(b, addr)
	return time.Now(), err // after the call: a round trip must not look longer than it was
}

func (s *sockets) send(b []byte, addr string) error {
	to, err := parseAddr(addr)
	if err == nil {
		_, err = s.conn.WriteTo(slices.Concat(s.credentials.label, b), net.UDPAddrFromAddrPort(to))
	}
	if err == nil {
		return nil
	}
	// memberlist suspects a peer after a failed send only if the error looks like the
	// operating system's. After any other it considers the probe not made, and the peer
	// would stay a member forever.
	if _, ok := errors.AsType[*net.OpError](err); ok {
		return err
	}
	return &net.OpError{Op: "write", Net: "udp", Err: err}
}

// DialAddressTimeout is DialTimeout.
func (s *sockets) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	return s.DialTimeout(a.Addr, timeout)
}

// DialTimeout opens a stream to a process of this cluster at addr. It may be used until timeout has
// passed, and longer if the caller sets another deadline.
func (s *sockets) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	to, err := parseAddr(addr)
	if s.withdrawn.Load() {
		err = errWithdrawn
	}
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	deadline := time.Now().Add(timeout)
	ctx, cancel := context.WithDeadline(s.ctx, deadline)
	defer cancel()
	conn, err := s.network.Dial(ctx, "tcp", to.String())
	if address.Refused(err) {
		if s.absent != nil {
			s.absent(to.String())
		}
		err = &net.OpError{Op: "dial", Net: "tcp", Err: errAbsent} // the type tells memberlist that the peer has failed
	}
	if err != nil {
		return nil, err
	}
	st, err := s.keep(conn, time.Time{})
	if err != nil {
		return nil, err
	}
	var boot uint64
	if err = conn.SetDeadline(deadline); err == nil {
		boot, err = s.credentials.greet(conn)
	}
	if err == nil {
		err = s.answered(boot, net.TCPAddrFromAddrPort(to))
	}
	if s.taken != nil && (errors.Is(err, errOtherCluster) || errors.Is(err, errOtherSecret)) {
		s.taken(to.String())
	}
	if err != nil {
		_ = st.Close()
		return nil, err
	}
	return st, nil
}

// keep notes conn, so that close finds it. After close it closes conn at once. accepted is zero if
// this process has opened the stream.
func (s *sockets) keep(conn net.Conn, accepted time.Time) (*stream, error) {
	st := &stream{Conn: conn, sockets: s, accepted: accepted}
	s.mu.Lock()
	closed := s.mu.closed
	if !closed {
		s.mu.open[st] = struct{}{}
	}
	s.mu.Unlock()
	if closed {
		_ = conn.Close()
		return nil, net.ErrClosed
	}
	return st, nil
}

// withdraw ends the accepting and opening of streams. Packets still travel.
func (s *sockets) withdraw() {
	if !s.withdrawn.Swap(true) {
		_ = s.listener.Close()
	}
}

// Shutdown is close.
func (s *sockets) Shutdown() error {
	s.close()
	return nil
}

// close closes the sockets and all streams, and returns when the readers have ended. It may
// be called more than once.
func (s *sockets) close() {
	s.mu.Lock()
	again := s.mu.closed
	s.mu.closed = true
	streams := s.mu.open
	s.mu.open = nil
	s.mu.Unlock()
	if !again {
		s.cancel()
		s.withdraw()
		_ = s.conn.Close()
		for st := range streams {
			_ = st.Conn.Close()
		}
	}
	s.wg.Wait()
}

// A stream is a connection that its sockets can find.
type stream struct {
	net.Conn
	sockets  *sockets
	accepted time.Time // zero if this process opened it
	heard    bool      // the process that opened it has named this cluster; guarded by the sockets' mutex

	begun bool   // memberlist has begun to read
	head  []byte // read already, but not by memberlist
}

func (c *stream) Read(b []byte) (int, error) {
	if !c.begun {
		c.begun = true
		var err error
		if c.head, err = readHead(c.Conn); err != nil {
			return 0, err
		}
	}
	if len(c.head) == 0 {
		return c.Conn.Read(b)
	}
	n := copy(b, c.head)
	c.head = c.head[n:]
	return n, nil
}

func (c *stream) Close() error {
	c.sockets.mu.Lock()
	delete(c.sockets.mu.open, c)
	c.sockets.mu.Unlock()
	if !c.accepted.IsZero() {
		notify(c.sockets.freed)
	}
	return c.Conn.Close()
}

// parseAddr parses an IP literal with a port, and rejects addresses to which gossip must not
// be sent. Addresses also come from the packets of strangers. So those that no host of a
// cluster has (metadata services on link-local addresses, multicast) are rejected here, the
// only way out.
func parseAddr(addr string) (netip.AddrPort, error) {
	ap, err := netip.ParseAddrPort(addr)
	if err != nil {
		return netip.AddrPort{}, err
	}
	ap = netip.AddrPortFrom(ap.Addr().Unmap(), ap.Port())
	if ap.Port() == 0 {
		return netip.AddrPort{}, errors.New(addr + " has no port")
	}
	return ap, checkAddr(ap.Addr())
}

func checkAddr(a netip.Addr) error {
	switch {
	case a.IsUnspecified():
		return fmt.Errorf("%s means any address, not one", a)
	case a.IsMulticast():
		return fmt.Errorf("%s is a multicast address", a)
	case a.IsLinkLocalUnicast() || a.Zone() != "":
		return fmt.Errorf("%s is a link-local address", a)
	}
	return nil
}
