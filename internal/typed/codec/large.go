package codec

import (
	"strings"
	"unsafe"
)

// This file keeps a large encoding from being copied again and again. It changes no byte of the encoding.
//
// One buffer that grows by append allocates five times its final size, and the result is one more copy. So from maxPooled on,
// [Codec.Encode] collects pieces, and joins them once. A long string is a piece as it is, and a full buffer is followed by a new one.

const (
	// minPiece is the length from which a string becomes a piece. Noting one then takes less memory than a copy would.
	minPiece = 1 << 10

	// minRoom is the room below which a buffer is full. Any string that is copied fits into it, with its length.
	minRoom = minPiece + 16

	// pageSize is the unit in which the runtime allocates large objects.
	pageSize = 8 << 10
)

// pieces are the beginning of an encoding.
type pieces struct {
	list []piece
	size int // in bytes
}

// A piece is what an encoder had in its buffer, and a string that follows it.
type piece struct {
	buf  []byte
	then string
}

// size returns the length of the encoding so far.
func (e *encoder) size() int { return e.earlier.size + len(e.buf) }

// write adds the bytes of s.
func (e *encoder) write(s string) {
	if len(s) < minPiece || !e.splits || e.size()+len(s) <= maxPooled {
		e.buf = append(e.buf, s...)
		return
	}
	e.split(s)
	e.buf = e.buf[len(e.buf):]
}

// splitIfFull goes on in a new buffer, if the next value might not fit into this one. Inlined, it would triple the stack that
// each level of each value takes.
//
//go:noinline
func (e *encoder) splitIfFull() {
	if e.splits && cap(e.buf)-len(e.buf) < minRoom {
		e.split("")
		e.buf = make([]byte, 0, maxPooled+pageSize)
	}
}

// split makes a piece of the buffer and a string. The caller has to replace the buffer.
//
//go:noinline
func (e *encoder) split(then string) {
	e.earlier.list = append(e.earlier.list, piece{e.buf, then})
	e.earlier.size += len(e.buf) + len(then)
}

// truncate drops all that was encoded since the encoding had a size.
func (e *encoder) truncate(size int) {
	for e.earlier.size > size {
		n := len(e.earlier.list) - 1
		last := e.earlier.list[n]
		e.earlier.list = e.earlier.list[:n]
		e.earlier.size -= len(last.buf) + len(last.then)
		e.buf = last.buf
	}
	e.buf = e.buf[:size-e.earlier.size]
}

// result returns the encoding, and an empty buffer for the next value, which may be nil. The encoder must not be used afterwards.
//
// A cache is charged the length of the encoding. So a buffer becomes the result only if it has less than a page to spare, as it
// has after the bytes of one large marshaler or message.
func (e *encoder) result() (data string, unused []byte) {
	switch {
	case len(e.earlier.list) > 0:
		unused = e.earlier.list[0].buf
	case len(e.buf) > maxPooled && cap(e.buf)-len(e.buf) < pageSize:
		return unsafe.String(unsafe.SliceData(e.buf), len(e.buf)), nil
	default:
		unused = e.buf
	}
	if cap(unused) > 2*maxPooled { // a buffer of maxPooled bytes has grown by less than that
		unused = nil
	}
	return e.joined(), unused[:0]
}

// joined returns a copy of the encoding so far.
func (e *encoder) joined() string {
	if len(e.earlier.list) == 0 {
		return string(e.buf)
	}
	var all strings.Builder
	all.Grow(e.size())
	for _, p := range e.earlier.list {
		all.Write(p.buf)
		all.WriteString(p.then)
	}
	all.Write(e.buf)
	return all.String()
}
