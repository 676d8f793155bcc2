package transport

import (
	"io"
	"net"
	"slices"
	"sync"

	"github.com/peercache/peercache/internal/wire"
)

// This file is the sending half of a connection, at both the client and the server end. It collects
// outgoing frames (length-prefixed messages) in a queue, so that one system call can write many.
//
// Small frames are copied into the queue's buffer. Large values are only referenced, and are sent
// from their own memory by a vectored write.

const (
	// maxCopiedValue is the size of the largest value that an answer copies into the queue. A larger
	// value is referenced.
	maxCopiedValue = 8 << 10

	// maxCopied is how many bytes may be copied into the queue before it counts as full. It lets the
	// answers to a GetMany of 100 values of 1 KiB go out in one write, which is 7% faster than two.
	maxCopied = 128 << 10

	// leadBytes is the minimum number of bytes that precede a referenced value in a write. If
	// necessary, the queue pads with heartbeats, which are empty frames of one byte.
	//
	// The padding avoids a slow path in AMD's Zen 3, which copies several times more slowly if the
	// destination is only a few bytes further into its page than the source (glibc bug 30994). The
	// value and the kernel's buffer often both begin at the start of a page, so a short frame header
	// would cause exactly that, and a fetch of 1 MiB would lose a third of its speed.
	leadBytes = 64

	// maxQueued is how many unsent bytes a connection may have before it accepts no more requests.
	// It has room for two values of the largest size.
	maxQueued = 2*wire.MaxValue + 1<<20
)

// A writer queues and writes the outgoing frames of a connection. Any goroutine may add frames to
// out while it holds mu. Only one goroutine writes at a time: it sets writing, and keeps going until
// the queue is empty.
//
// No timer is needed to form batches. The frames that are queued during one write make up the next.
type writer struct {
	w io.Writer

	// mu guards the fields below, and some fields of the connection that embeds the writer.
	mu      sync.Mutex
	out     queue // the frames for the next write
	spare   queue // the frames of the current write; empty between writes
	usage   usage // of the buffers of out and spare, which swap roles with each write
	writing bool  // a goroutine is writing, or is about to
	broken  error // if not nil, the reason why nothing more can be written
}

// writeQueuedLocked writes the frames that are queued now. It releases w.mu during the write, so
// that other goroutines can queue more.
//
// The caller must have set w.writing. It must then repeat the call until the queue is empty, or
// have another goroutine do so.
func (w *writer) writeQueuedLocked() {
	w.out, w.spare = w.spare, w.out
	batch := w.spare
	written := len(batch.buf)
	w.mu.Unlock()
	err := batch.writeTo(w.w)
	batch.reset()
	w.mu.Lock()
	w.usage.note(max(written, len(w.out.buf)))
	if w.usage.isOversized(max(cap(batch.buf), cap(w.out.buf))) {
		batch = queue{}
		if w.out.empty() { // otherwise the next write frees it
			w.out = queue{}
		}
	}
	w.spare = batch
	if err != nil && w.broken == nil {
		w.broken = err
	}
}

// A queue holds frames that are waiting to be written. The zero value is an empty queue.
type queue struct {
	buf    []byte     // the frames, without the referenced values
	values []valueRef // the referenced values, ordered by their offsets
	size   int        // the total bytes in buf and values
}

// A valueRef is a part of a frame that was not copied into its queue. On the wire, it goes between
// buf[:offset] and buf[offset:].
type valueRef struct {
	offset int
	bytes  []byte
}

// answer queues the answer to the key at index in the request with the given ID.
func (q *queue) answer(id uint64, index int, a Answer) {
	frameStart := len(q.buf)
	q.buf = appendAnswer(q.buf, id, index, a) // everything but the value, which ends the frame
	if len(a.Value) > maxCopiedValue {
		if len(q.buf) < leadBytes {
			// Pad in front of the frame. Each zero byte is a heartbeat.
			var heartbeats [leadBytes]byte
			q.buf = slices.Insert(q.buf, frameStart, heartbeats[len(q.buf):]...)
		}
		q.values = append(q.values, valueRef{len(q.buf), wire.Bytes(a.Value)})
		q.size += len(a.Value)
	} else {
		q.buf = append(q.buf, a.Value...)
	}
	q.size += len(q.buf) - frameStart
}

// append queues an encoded frame. If the frame is large, as for a big Set or a handoff of entries,
// only its first leadBytes are copied and the rest is referenced. So the caller must not modify
// frame afterwards.
func (q *queue) append(frame []byte) {
	q.size += len(frame)
	if len(frame) <= wire.LargeValue {
		q.buf = append(q.buf, frame...)
		return
	}
	q.buf = append(q.buf, frame[:leadBytes]...)
	q.values = append(q.values, valueRef{len(q.buf), frame[leadBytes:]})
}

func (q *queue) empty() bool { return q.size == 0 }

// full reports whether the queue should be written before more is added. That is the case once
// maxCopied bytes were copied, or once another frame of maxBuffer bytes would take the write beyond
// maxBatchBytes. The second limit is higher, because referenced values use none of the queue's
// memory.
func (q *queue) full() bool { return len(q.buf) >= maxCopied || q.size > maxBatchBytes-maxBuffer }

// writeTo writes the whole queue to w, with each referenced value in its place.
func (q *queue) writeTo(w io.Writer) error {
	if len(q.values) == 0 {
		_, err := w.Write(q.buf)
		return err
	}
	pieces := make(net.Buffers, 0, 2*len(q.values)+1)
	from := 0
	for _, v := range q.values {
		pieces = append(pieces, q.buf[from:v.offset], v.bytes)
		from = v.offset
	}
	if from < len(q.buf) {
		pieces = append(pieces, q.buf[from:])
	}
	_, err := pieces.WriteTo(w)
	return err
}

// reset empties the queue. It keeps the buffer for reuse, unless it has grown unusually large.
func (q *queue) reset() {
	clear(q.values)
	q.buf, q.values, q.size = q.buf[:0], q.values[:0], 0
	if cap(q.buf) > maxCopied*3/2 {
		q.buf = nil
	}
}
