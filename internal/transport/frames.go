package transport

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/peercache/peercache/internal/wire"
)

// This file splits the bytes that arrive on a connection into frames. A frame is a message preceded
// by its length as a varint.
//
// Most frames are small. They are read ahead into a buffer, many in one system call, and returned
// without a copy. A "large" frame, one that exceeds maxBuffer and is not already buffered in full,
// is instead collected in memory of its own, which the caller may keep.

const (
	// firstBuffer is the initial size of a read buffer. It is small, so that a quiet connection, or
	// one that an attacker has opened, costs little memory.
	firstBuffer = 4 << 10

	// maxBuffer is the size to which a read buffer normally grows. It has room for a frame with a
	// value of wire.LargeValue bytes.
	maxBuffer = 72 << 10

	// largeStep is the minimum step by which the memory of a large frame grows.
	largeStep = 16 << 10

	// maxBatchBytes has room for four values of wire.LargeValue bytes. Sending that many in one
	// write, and receiving them in one read, makes fetches a fifth faster than one at a time.
	maxBatchBytes = 4 * maxBuffer
)

// malformed marks err as a protocol error, by making it wrap wire.ErrMalformed.
func malformed(err error) error {
	if errors.Is(err, wire.ErrMalformed) {
		return err
	}
	return fmt.Errorf("%w: %w", wire.ErrMalformed, err)
}

// An inbox is a read-ahead buffer. It starts small, doubles whenever a read fills it, and shrinks
// again when it is no longer needed (see usage.go).
type inbox struct {
	buf      []byte
	from, to int // buf[from:to] has been read from the connection, but not yet consumed
	limit    int // buf may grow to this size or to maxBuffer, whichever is larger
	usage    usage
}

// fill moves the unconsumed bytes to the front of the buffer, and then calls read once to add more.
// It returns the results of read. Slices of the buffer that were taken earlier become invalid.
func (i *inbox) fill(read func([]byte) (int, error)) (int, error) {
	buf := i.buf
	// If the last read filled the buffer, more bytes have probably arrived, so use a larger one.
	if limit := max(i.limit, maxBuffer); i.to == len(buf) && len(buf) < limit {
		buf = make([]byte, min(max(2*len(buf), firstBuffer), limit))
		i.usage.note(i.to) // otherwise a small read would shrink it again at once
	}
	i.moveTo(buf)
	n, err := read(buf[i.to:])
	i.to += n

	// Shrink the buffer after the read, because only now is it known how much was needed.
	i.usage.note(i.to)
	if i.usage.isOversized(len(i.buf)) {
		i.moveTo(make([]byte, max(2*i.to, firstBuffer)))
		i.usage.note(i.to) // these bytes count as use of the new buffer
	}
	return n, err
}

// moveTo moves the unconsumed bytes to the front of buf, which becomes the buffer.
func (i *inbox) moveTo(buf []byte) { i.from, i.to, i.buf = 0, copy(buf, i.buf[i.from:i.to]), buf }

// A frameReader reads frames from a connection. Only one goroutine may use it at a time, but any
// goroutine may load reads.
type frameReader struct {
	r        io.Reader
	reads    atomic.Int64 // the number of reads from r that returned any bytes
	received int          // the total bytes read from r
	inbox

	// large holds what has arrived so far of a large frame, and largeSize is that frame's full size.
	// large is nil unless such a frame is being read.
	large     []byte
	largeSize int

	// pool provides memory for large frames. It is nil if the caller never returns frames to it.
	pool *framePool
}

// next returns the next frame, without its length prefix. If owned is true, the frame has memory
// of its own, and the caller may keep it. Otherwise it points into the read buffer, and is valid
// only until the next call.
//
// The error is io.EOF if the connection ends between two frames, and io.ErrUnexpectedEOF if it
// ends within one.
func (f *frameReader) next() (frame []byte, owned bool, err error) {
	for {
		if f.large != nil {
			frame, err := f.finishLarge()
			return frame, true, err
		}
		prefixLen, size, err := f.peek()
		if err != nil {
			return nil, false, err
		}
		switch {
		case prefixLen == 0: // the length has not arrived yet
		case prefixLen+size <= f.to-f.from: // the whole frame is in the buffer
			frame := f.buf[f.from+prefixLen : f.from+prefixLen+size]
			f.from += prefixLen + size
			return frame, false, nil
		case prefixLen+size > maxBuffer: // the frame is large
			f.from += prefixLen
			f.beginLarge(size)
			continue
		}
		if err := f.fill(); err != nil {
			return nil, false, err
		}
	}
}

// ready reports whether next would return without reading from the connection.
func (f *frameReader) ready() bool {
	prefixLen, size, err := f.peek()
	return err != nil || prefixLen > 0 && prefixLen+size <= f.to-f.from
}

// partial reports whether part of a frame has arrived. It is meaningful only if ready is false.
func (f *frameReader) partial() bool { return f.to > f.from || f.large != nil }

// partialSize returns the full size of the frame that is arriving, or 0 if that is not known yet.
func (f *frameReader) partialSize() int {
	if f.large != nil {
		return f.largeSize
	}
	_, size, _ := f.peek()
	return size
}

// peek decodes the length prefix of the next frame, without consuming it. It returns the size of
// the prefix and the size of the message after it. Both are 0 if the prefix is still incomplete.
func (f *frameReader) peek() (prefixLen, size int, err error) {
	n, prefixLen := binary.Uvarint(f.buf[f.from:f.to])
	switch {
	case prefixLen < 0 || n > wire.MaxFrame:
		return 0, 0, fmt.Errorf("%w: a frame over the limit of %d bytes", wire.ErrMalformed, wire.MaxFrame)
	case prefixLen == 0 && f.to-f.from >= binary.MaxVarintLen64:
		return 0, 0, wire.ErrMalformed
	default:
		return prefixLen, int(n), nil
	}
}

// fill reads once from the connection into the buffer. It returns an error only if it got no bytes.
func (f *frameReader) fill() error {
	n, err := f.inbox.fill(f.read)
	if n > 0 {
		return nil
	}
	if errors.Is(err, io.EOF) && f.partial() {
		err = io.ErrUnexpectedEOF
	}
	return err
}

// read reads once from the connection, and updates the counters.
func (f *frameReader) read(b []byte) (int, error) {
	n, err := f.r.Read(b)
	if n > 0 {
		f.received += n
		f.reads.Add(1)
	}
	return n, err
}

// beginLarge starts a large frame of the given size, whose prefix is already consumed. It moves the
// buffered part of the frame to f.large.
func (f *frameReader) beginLarge(size int) {
	have := f.buf[f.from:f.to]
	f.from, f.to = 0, 0
	f.largeSize = size
	if f.pool != nil {
		if buf := f.pool.get(size); buf != nil {
			f.large = append(buf, have...)
			return
		}
	}
	f.large = f.growLarge(have)
}

// finishLarge reads the rest of the current large frame, and returns the frame. After an error, such
// as an expired deadline, it can be called again and continues where it stopped.
func (f *frameReader) finishLarge() ([]byte, error) {
	for len(f.large) < f.largeSize {
		if len(f.large) == cap(f.large) {
			f.large = f.growLarge(f.large)
		}
		n, err := f.read(f.large[len(f.large):min(cap(f.large), f.largeSize)])
		f.large = f.large[:len(f.large)+n]
		if n == 0 && err != nil {
			if errors.Is(err, io.EOF) {
				err = io.ErrUnexpectedEOF
			}
			return nil, err
		}
	}
	frame := f.large
	f.large = nil
	return frame, nil
}

// growLarge returns a copy of have, the beginning of the current large frame, with room for more.
//
// The frame's size is only the sender's claim, and a few bytes must not be able to cause a huge
// allocation. So each step adds no more than the connection has received so far, or largeStep if
// that is more.
func (f *frameReader) growLarge(have []byte) []byte {
	return append(make([]byte, 0, min(f.largeSize, len(have)+max(f.received, largeStep))), have...)
}
