package cachetest

import (
	"bytes"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"
)

// window is the number of bytes that one direction of a connection holds before
// a writer has to wait. It is arbitrary: the size of one or two socket buffers.
const window = 256 << 10

// An ending says how far one direction of a connection has been closed. Each
// value includes those before it.
type ending int

const (
	endNone  ending = iota
	endWrite        // CloseWrite: no more data follows
	endClose        // Close: the sender also no longer reads the other direction
	endReset        // both directions are reset; the other end can still read earlier data
)

// A connection has two ends, and in each direction the data that was written
// but not read yet. net.Pipe would not do, because its writes wait for a
// reader: the alert with which TLS closes a connection would wait forever for a
// peer that has left.
type connection struct {
	net   *network
	hosts [2]*host
	ends  [2]conn

	mu sync.Mutex // guards the deadlines and states of the ends, and both directions
}

// A conn is one end of a connection, as a net.Conn.
type conn struct {
	connection    *connection
	local, remote *net.TCPAddr
	in, out       *direction

	// connection.mu guards the fields below.

	closed        bool // by Close at this end
	killed        bool // its host was killed
	readDeadline  time.Time
	writeDeadline time.Time
}

// A direction is one direction of a connection. The connection's mutex guards
// it.
type direction struct {
	path     path
	received bytes.Buffer
	inFlight []segment
	size     int    // bytes in received and inFlight
	sending  bool   // a Write is running: others wait, so that their data is not mixed
	sent     ending // the last ending that was sent
	end      ending // the last ending that has arrived
	readable signal
	writable signal
}

// A segment is data or an ending in flight.
type segment struct {
	data     []byte
	end      ending
	departed bool      // has left its sender; false while the sender is paused
	arrival  time.Time // zero while the path is cut or the sender is paused
}

func newConnection(n *network, hosts [2]*host, addrs [2]netip.AddrPort, there, back path) *connection {
	s := &connection{net: n, hosts: hosts}
	halves := [2]*direction{{path: there}, {path: back}}
	for side := range s.ends {
		s.ends[side] = conn{
			connection: s,
			local:      net.TCPAddrFromAddrPort(addrs[side]),
			remote:     net.TCPAddrFromAddrPort(addrs[1-side]),
			in:         halves[1-side],
			out:        halves[side],
		}
	}
	return s
}

// Read returns data that has arrived. It waits until there is some.
func (c *conn) Read(b []byte) (int, error) {
	c.connection.mu.Lock()
	defer c.connection.mu.Unlock()
	for {
		now := time.Now()
		next := c.in.arriveLocked(now)
		switch {
		case c.closed:
			return 0, c.opError("read", net.ErrClosed)
		case passed(c.readDeadline, now):
			return 0, c.opError("read", os.ErrDeadlineExceeded)
		case c.killed:
			return 0, c.opError("read", os.NewSyscallError("read", syscall.ECONNRESET))
		case len(b) == 0:
			return 0, nil
		case c.in.path.receiverPaused:
		case c.in.received.Len() > 0:
			n, _ := c.in.received.Read(b)
			c.in.size -= n
			c.in.writable.wake()
			return n, nil
		case c.in.end == endReset:
			return 0, c.opError("read", os.NewSyscallError("read", syscall.ECONNRESET))
		case c.in.end != endNone:
			return 0, io.EOF
		}
		await(&c.connection.mu, &c.in.readable, c.readDeadline, next)
	}
}

// Write sends b. It waits while the window is full. Concurrent writes are not
// mixed.
func (c *conn) Write(b []byte) (n int, err error) {
	c.connection.mu.Lock()
	defer c.connection.mu.Unlock()
	mine := false
	defer func() {
		if mine {
			c.out.sending = false
			c.out.writable.wake()
		}
	}()
	for {
		now := time.Now()
		next := c.in.arriveLocked(now)
		end := c.in.end
		if c.in.path.receiverPaused {
			end = endNone // a paused process does not notice the end
		}
		switch {
		case c.closed:
			return n, c.opError("write", net.ErrClosed)
		case passed(c.writeDeadline, now):
			return n, c.opError("write", os.ErrDeadlineExceeded)
		case c.killed || end == endReset:
			return n, c.opError("write", os.NewSyscallError("write", syscall.ECONNRESET))
		case c.out.sent != endNone || end == endClose:
			return n, c.opError("write", os.NewSyscallError("write", syscall.EPIPE))
		}
		if mine || !c.out.sending {
			mine, c.out.sending = true, true
			k := min(len(b)-n, window-c.out.size)
			c.out.sendLocked(now, segment{data: b[n : n+k]})
			if n += k; n == len(b) {
				return n, nil
			}
		}
		await(&c.connection.mu, &c.out.writable, c.writeDeadline, next)
	}
}

// CloseWrite closes this end for writing. The other end reads EOF after the
// data, and may go on writing.
func (c *conn) CloseWrite() error {
	c.connection.mu.Lock()
	defer c.connection.mu.Unlock()
	if c.closed {
		return c.opError("close", net.ErrClosed)
	}
	c.out.sendLocked(time.Now(), segment{end: endWrite})
	c.connection.wakeLocked()
	return nil
}

// Close closes the connection. The other end can still read the data that was
// written.
func (c *conn) Close() error { return c.close(endClose) }

// abort closes the connection with a reset.
func (c *conn) abort() { _ = c.close(endReset) }

func (c *conn) close(how ending) error {
	s := c.connection
	s.mu.Lock()
	if c.closed {
		s.mu.Unlock()
		return c.opError("close", net.ErrClosed)
	}
	c.closed = true
	c.out.sendLocked(time.Now(), segment{end: how})
	s.wakeLocked()
	over := s.ends[0].closed && s.ends[1].closed
	s.mu.Unlock()
	if over {
		s.net.forget(s)
	}
	return nil
}

func (c *conn) LocalAddr() net.Addr  { return c.local }
func (c *conn) RemoteAddr() net.Addr { return c.remote }

func (c *conn) SetDeadline(t time.Time) error      { return c.setDeadlines(&t, &t) }
func (c *conn) SetReadDeadline(t time.Time) error  { return c.setDeadlines(&t, nil) }
func (c *conn) SetWriteDeadline(t time.Time) error { return c.setDeadlines(nil, &t) }

func (c *conn) setDeadlines(read, write *time.Time) error {
	c.connection.mu.Lock()
	defer c.connection.mu.Unlock()
	if c.closed {
		return c.opError("set", net.ErrClosed)
	}
	if read != nil {
		c.readDeadline = *read
		c.in.readable.wake()
	}
	if write != nil {
		c.writeDeadline = *write
		c.out.writable.wake()
	}
	return nil
}

func (c *conn) opError(op string, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Source: c.local, Addr: c.remote, Err: err}
}

// kill resets the connection because the process at one side was killed. That
// side notices at once, the other one when the reset arrives.
func (s *connection) kill(now time.Time, side int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := &s.ends[side]
	c.killed = true
	c.out.arriveLocked(now)
	for i, seg := range c.out.inFlight {
		if !seg.departed {
			// A paused process has not really written this.
			for _, lost := range c.out.inFlight[i:] {
				c.out.size -= len(lost.data)
			}
			c.out.inFlight = c.out.inFlight[:i]
			break
		}
	}
	c.out.sent = min(c.out.sent, endClose) // a reset may have been among the lost segments
	c.out.path.senderPaused = false        // the kernel sends the reset, not the process
	c.out.sendLocked(now, segment{end: endReset})
	s.wakeLocked()
}

// apply applies new rules to both directions.
func (s *connection) apply(now time.Time, there, back path) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ends[0].out.applyLocked(now, there)
	s.ends[1].out.applyLocked(now, back)
	s.wakeLocked()
}

func (s *connection) wakeLocked() {
	for i := range s.ends {
		s.ends[i].out.readable.wake()
		s.ends[i].out.writable.wake()
	}
}

// sendLocked queues a segment and copies its data. After an ending, only a
// further-reaching one is sent.
func (h *direction) sendLocked(now time.Time, seg segment) {
	if seg.end <= h.sent && (seg.end != endNone || len(seg.data) == 0) {
		return
	}
	h.sent = max(h.sent, seg.end)
	h.size += len(seg.data)
	seg.departed = !h.path.senderPaused
	if seg.departed && !h.path.cut {
		seg.arrival = now.Add(h.path.transfer())
		if i := len(h.inFlight); i > 0 && seg.arrival.Before(h.inFlight[i-1].arrival) {
			seg.arrival = h.inFlight[i-1].arrival // the delay was longer then: keep the order
		}
	}
	last := len(h.inFlight) - 1
	switch {
	case last < 0 && seg.departed && !h.path.cut && seg.arrival.Equal(now):
		h.received.Write(seg.data)
		h.end = max(h.end, seg.end)
	case last >= 0 && seg.end == endNone && h.inFlight[last].end == endNone &&
		h.inFlight[last].departed == seg.departed && h.inFlight[last].arrival.Equal(seg.arrival):
		h.inFlight[last].data = append(h.inFlight[last].data, seg.data...)
	default:
		seg.data = bytes.Clone(seg.data)
		h.inFlight = append(h.inFlight, seg)
	}
	h.readable.wake()
}

// arriveLocked moves segments that have arrived by now to received. It returns
// when the next one arrives, or zero if there is none or its arrival is
// unknown.
func (h *direction) arriveLocked(now time.Time) (next time.Time) {
	for len(h.inFlight) > 0 {
		seg := h.inFlight[0]
		if seg.arrival.IsZero() || seg.arrival.After(now) {
			return seg.arrival
		}
		h.received.Write(seg.data)
		h.end = max(h.end, seg.end)
		h.inFlight[0] = segment{}
		h.inFlight = h.inFlight[1:]
	}
	h.inFlight = nil
	return time.Time{}
}

// applyLocked applies a new path. Segments that a partition stops wait and are
// sent again after it heals, as with TCP. Segments that a paused process wrote
// leave it when it resumes.
func (h *direction) applyLocked(now time.Time, p path) {
	h.arriveLocked(now)
	h.path = p
	earliest := now.Add(p.transfer())
	for i := range h.inFlight {
		seg := &h.inFlight[i]
		seg.departed = seg.departed || !p.senderPaused
		switch {
		case !seg.departed:
		case p.cut:
			seg.arrival = time.Time{}
		case seg.arrival.IsZero():
			seg.arrival = earliest
		}
		if seg.arrival.After(earliest) {
			earliest = seg.arrival
		}
	}
}
