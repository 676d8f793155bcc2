package transport

import (
	"crypto/tls"
	"encoding/binary"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// A rawConn is the connection below TLS. Its deadlines do nothing if Conn is nil.
//
// TLS reads and writes one record at a time, of 16 KiB at most. A rawConn reads ahead, and collects what
// is written. So many records take one system call, and all requests that have arrived are answered
// together.
type rawConn struct {
	net.Conn
	r       io.Reader // may begin with bytes that were read before
	w       io.Writer
	c       io.Closer
	closing atomic.Bool

	in   inbox
	left int // bytes of the current record that TLS has not read

	mu      sync.Mutex // guards the fields below
	collect bool       // more is written next
	out     []byte
}

const recordHead = 5 // bytes; the last two are the length of the rest

// next returns the size of the next record, 0 if its head has not arrived yet.
func (c *rawConn) next() int {
	if have := c.in.buf[c.in.from:c.in.to]; len(have) >= recordHead {
		return recordHead + int(binary.BigEndian.Uint16(have[recordHead-2:]))
	}
	return 0
}

// ready reports whether TLS can read another record without waiting.
func (c *rawConn) ready() bool {
	size := c.next()
	return c.left == 0 && size > 0 && size <= c.in.to-c.in.from
}

// Read returns bytes of one record only. Otherwise TLS would have others that ready cannot see.
func (c *rawConn) Read(b []byte) (int, error) {
	for c.left == 0 || c.in.from == c.in.to {
		if c.left == 0 {
			if c.left = c.next(); c.left > 0 {
				continue
			}
		}
		if n, err := c.in.fill(c.r.Read); n == 0 && err != nil {
			return 0, err
		}
	}
	n := copy(b, c.in.buf[c.in.from:min(c.in.to, c.in.from+c.left)])
	c.in.from += n
	c.left -= n
	return n, nil
}

func (c *rawConn) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.collect {
		return c.w.Write(b)
	}
	c.out = append(c.out, b...)
	if len(c.out) < maxBuffer {
		return len(b), nil
	}
	return len(b), c.flushLocked()
}

// begin makes Write collect records until flush.
func (c *rawConn) begin() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.collect = true
}

func (c *rawConn) flush() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.collect = false
	return c.flushLocked()
}

func (c *rawConn) flushLocked() error {
	if len(c.out) == 0 {
		return nil
	}
	_, err := c.w.Write(c.out)
	c.out = c.out[:0]
	return err
}

func (c *rawConn) Close() error { return c.c.Close() }

func (c *rawConn) SetDeadline(t time.Time) error {
	if c.Conn == nil {
		return nil
	}
	return c.Conn.SetDeadline(t)
}

func (c *rawConn) SetReadDeadline(t time.Time) error {
	if c.Conn == nil {
		return nil
	}
	return c.Conn.SetReadDeadline(t)
}

func (c *rawConn) SetWriteDeadline(t time.Time) error {
	if c.Conn == nil {
		return nil
	}
	// To close, TLS would wait five seconds for a peer that reads nothing.
	if last := time.Now().Add(closeTimeout); c.closing.Load() && t.After(last) {
		t = last
	}
	return c.Conn.SetWriteDeadline(t)
}

// A securedConn is a TLS connection that reads and writes many records at once. Its Close does not wait
// for the peer.
type securedConn struct {
	*tls.Conn
	raw *rawConn
}

func (c *securedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	for err == nil && n < len(b) && c.raw.ready() {
		var more int
		more, err = c.Conn.Read(b[n:])
		n += more
	}
	return n, err
}

func (c *securedConn) Write(b []byte) (int, error) {
	c.raw.begin()
	n, err := c.Conn.Write(b)
	flushed := c.raw.flush()
	if err == nil {
		err = flushed
	}
	return n, err
}

func (c *securedConn) Close() error {
	c.raw.closing.Store(true)
	return c.Conn.Close()
}
