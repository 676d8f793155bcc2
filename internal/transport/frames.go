package transport

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/peercache/peercache/internal/wire"
)

const (
	firstBuffer = 4 << 10  // so that a quiet connection, or a stranger's, costs no more
	maxBuffer   = 72 << 10 // room for a value of wire.LargeValue; larger frames get memory of their own
	largeStep   = 16 << 10 // least memory to add for one of those

	// maxBatch is room for four values of wire.LargeValue. One write sends that many, and one read takes
	// them. That makes their fetches a fifth faster than one at a time.
	maxBatch = 4 * maxBuffer
)

// malformed marks an error as a protocol error: it wraps wire.ErrMalformed.
func malformed(err error) error {
	if errors.Is(err, wire.ErrMalformed) {
		return err
	}
	return fmt.Errorf("%w: %w", wire.ErrMalformed, err)
}

// An inbox has bytes of a connection that were read ahead. It grows while reads fill it.
type inbox struct {
	buf      []byte
	from, to int // the part of buf that has arrived and was not taken
	limit    int // the size that buf may reach, if that is more than maxBuffer
}

// fill adds the bytes of one read.
func (i *inbox) fill(read func([]byte) (int, error)) (int, error) {
	buf := i.buf
	if limit := max(i.limit, maxBuffer); i.to == len(buf) && len(buf) < limit { // the last read has filled it: more has probably arrived
		buf = make([]byte, min(max(2*len(buf), firstBuffer), limit))
	}
	i.from, i.to, i.buf = 0, copy(buf, i.buf[i.from:i.to]), buf
	n, err := read(buf[i.to:])
	i.to += n
	return n, err
}

// A frameReader reads the frames that arrive on a connection. One read of the connection
// takes as many as have arrived.
type frameReader struct {
	r        io.Reader
	reads    atomic.Int64 // that returned bytes
	received int          // bytes
	inbox
	large []byte     // a frame with memory of its own, as far as it has arrived; otherwise nil
	size  int        // of that frame
	pool  *framePool // may have memory for that frame; nil if the reader's frames are never put back
}

// next returns the next frame. The frame is valid until the next call, unless it is owned:
// then it has memory of its own. The error is io.EOF if the connection ends between two
// frames.
func (f *frameReader) next() (frame []byte, owned bool, err error) {
	for {
		if f.large != nil {
			frame, err := f.finish()
			return frame, true, err
		}
		head, size, err := f.peek()
		if err != nil {
			return nil, false, err
		}
		switch {
		case head == 0:
		case head+size <= f.to-f.from:
			frame := f.buf[f.from+head : f.from+head+size]
			f.from += head + size
			return frame, false, nil
		case head+size > maxBuffer:
			f.from += head
			f.begin(size)
			continue
		}
		if err := f.fill(); err != nil {
			return nil, false, err
		}
	}
}

// ready reports whether next would return without reading from the connection.
func (f *frameReader) ready() bool {
	head, size, err := f.peek()
	return err != nil || head > 0 && head+size <= f.to-f.from
}

// partial reports whether a frame has begun to arrive.
func (f *frameReader) partial() bool { return f.to > f.from || f.large != nil }

// partialSize returns the whole size of that frame, 0 if it is not known yet.
func (f *frameReader) partialSize() int {
	if f.large != nil {
		return f.size
	}
	_, size, _ := f.peek()
	return size
}

// peek returns the size of the next frame, and how many bytes say so: 0 if they have not
// arrived yet.
func (f *frameReader) peek() (head, size int, err error) {
	n, head := binary.Uvarint(f.buf[f.from:f.to])
	switch {
	case head < 0 || n > wire.MaxFrame:
		return 0, 0, fmt.Errorf("%w: a frame over the limit of %d bytes", wire.ErrMalformed, wire.MaxFrame)
	case head == 0 && f.to-f.from >= binary.MaxVarintLen64:
		return 0, 0, wire.ErrMalformed
	default:
		return head, int(n), nil
	}
}

// fill reads once from the connection.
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

func (f *frameReader) read(b []byte) (int, error) {
	n, err := f.r.Read(b)
	if n > 0 {
		f.received += n
		f.reads.Add(1)
	}
	return n, err
}

// begin begins a frame with memory of its own. The peer only claims its size, so each step adds no
// more than the connection has received so far, or largeStep.
func (f *frameReader) begin(size int) {
	have := f.buf[f.from:f.to]
	f.from, f.to = 0, 0
	f.size = size
	if f.pool != nil {
		if buf := f.pool.get(size); buf != nil {
			f.large = append(buf, have...)
			return
		}
	}
	f.large = f.grown(have)
}

// finish reads the rest of that frame. After an error it can be called again.
func (f *frameReader) finish() ([]byte, error) {
	for len(f.large) < f.size {
		if len(f.large) == cap(f.large) {
			f.large = f.grown(f.large)
		}
		n, err := f.read(f.large[len(f.large):min(cap(f.large), f.size)])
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

// grown returns a copy of the beginning of that frame, with room for the next step.
func (f *frameReader) grown(begun []byte) []byte {
	return append(make([]byte, 0, min(f.size, len(begun)+max(f.received, largeStep))), begun...)
}
