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

// This file reduces the number of system calls on a TLS connection. crypto/tls reads and writes one
// record at a time, and a record holds at most 16 KiB. Two wrappers, one on each side of the
// tls.Conn, make it handle many records at once:
//
//	securedConn -> tls.Conn -> rawConn -> network
//
// For writing, rawConn buffers the records of one securedConn.Write and sends them together. For
// reading, rawConn reads ahead, and securedConn.Read decrypts all the complete records that are
// buffered. A server thus sees all the requests that have arrived, and can answer them together.

// A rawConn is the buffered connection underneath a tls.Conn.
type rawConn struct {
	// Conn provides the deadlines and addresses. If it is nil, setting a deadline does nothing.
	net.Conn

	// Read, Write and Close use r, w and c instead of Conn. r may start with bytes that were read
	// from the network before TLS began.
	r io.Reader
	w io.Writer
	c io.Closer

	// closing is set by securedConn.Close, and makes SetWriteDeadline shorten its deadline.
	closing atomic.Bool

	// Only the goroutine that is reading uses the next two fields.
	in         inbox // bytes that were read ahead
	recordLeft int   // bytes of the current record that TLS has yet to read; 0 between records

	mu          sync.Mutex // guards the fields below
	isBuffering bool       // true from startBuffering until flush
	out         []byte     // records that are waiting to be written
	outUsage    usage
}

// recordHeaderLen is the size of a TLS record's header. Its last two bytes hold the length of the
// payload.
const recordHeaderLen = 5

// nextRecordSize returns the size of the next record including its header, or 0 if the header has
// not fully arrived. The result is meaningful only between records.
func (c *rawConn) nextRecordSize() int {
	if buffered := c.in.buf[c.in.from:c.in.to]; len(buffered) >= recordHeaderLen {
		return recordHeaderLen + int(binary.BigEndian.Uint16(buffered[recordHeaderLen-2:]))
	}
	return 0
}

// hasWholeRecord reports whether a complete record is buffered, so that TLS can read it without
// blocking.
func (c *rawConn) hasWholeRecord() bool {
	size := c.nextRecordSize()
	return c.recordLeft == 0 && size > 0 && size <= c.in.to-c.in.from
}

// Read never reads past the end of the current record. Otherwise tls.Conn would keep later records
// in its own buffer, where hasWholeRecord cannot see them.
func (c *rawConn) Read(b []byte) (int, error) {
	// Wait until the size of the current record is known, and some of its bytes are buffered.
	for c.recordLeft == 0 || c.in.from == c.in.to {
		if c.recordLeft == 0 {
			if c.recordLeft = c.nextRecordSize(); c.recordLeft > 0 {
				continue
			}
		}
		if n, err := c.in.fill(c.r.Read); n == 0 && err != nil {
			return 0, err
		}
	}
	n := copy(b, c.in.buf[c.in.from:min(c.in.to, c.in.from+c.recordLeft)])
	c.in.from += n
	c.recordLeft -= n
	return n, nil
}

// Write sends b at once, except between startBuffering and flush. Then it buffers b, and writes only
// when maxBuffer bytes have accumulated.
func (c *rawConn) Write(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.isBuffering {
		return c.w.Write(b)
	}
	c.out = append(c.out, b...)
	if len(c.out) < maxBuffer {
		return len(b), nil
	}
	return len(b), c.flushLocked()
}

// startBuffering makes Write buffer its records until flush is called.
func (c *rawConn) startBuffering() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isBuffering = true
}

// flush writes the buffered records, and ends the buffering.
func (c *rawConn) flush() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isBuffering = false
	return c.flushLocked()
}

func (c *rawConn) flushLocked() error {
	if len(c.out) == 0 {
		return nil
	}
	_, err := c.w.Write(c.out)
	c.outUsage.note(len(c.out))
	c.out = c.out[:0]
	if c.outUsage.isOversized(cap(c.out)) {
		c.out = nil
	}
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
	// tls.Conn.Close sets a deadline of five seconds for sending its last alert. Do not wait that long
	// for a peer that has stopped reading.
	if latest := time.Now().Add(closeTimeout); c.closing.Load() && t.After(latest) {
		t = latest
	}
	return c.Conn.SetWriteDeadline(t)
}

// A securedConn is a TLS connection that reads and writes many records per call.
type securedConn struct {
	*tls.Conn
	raw *rawConn
}

// Read waits for the first record only. It then goes on decrypting for as long as b has room and a
// complete record is buffered.
func (c *securedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	for err == nil && n < len(b) && c.raw.hasWholeRecord() {
		var more int
		more, err = c.Conn.Read(b[n:])
		n += more
	}
	return n, err
}

// Write encrypts b, and sends the resulting records in as few writes as the buffer allows.
func (c *securedConn) Write(b []byte) (int, error) {
	c.raw.startBuffering()
	n, err := c.Conn.Write(b)
	flushErr := c.raw.flush()
	if err == nil {
		err = flushErr
	}
	return n, err
}

// Close closes the connection. It waits at most closeTimeout for the peer to accept the last alert.
func (c *securedConn) Close() error {
	c.raw.closing.Store(true)
	return c.Conn.Close()
}
