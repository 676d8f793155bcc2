package transport

import (
	"io"
	"net"
	"slices"
	"sync"

	"github.com/peercache/peercache/internal/wire"
)

const (
	// copiedValue is the size up to which a value is copied into the queue. A larger one is
	// only referred to, and is a piece of its own in the system call that writes.
	copiedValue = 8 << 10

	// maxCopied is how many bytes are copied into the queue before it is written. The answers to a GetMany of
	// 100 values of 1 KiB go out in one write, which makes it 7 % faster than with two.
	maxCopied = 128 << 10

	// leadBytes is the least number of bytes that precede a referred value in a write. The queue
	// pads with heartbeats if necessary. The reason is speed: the value and the kernel's buffer
	// often both begin at the start of a page. AMD's Zen 3 copies several times more slowly if the
	// destination is only a few bytes further into its page than the source (glibc bug 30994). That
	// would cost a fetch of 1 MiB a third of its speed.
	leadBytes = 64

	// maxQueued is how many bytes may wait for a peer before a connection takes no more requests. Two of
	// the largest values fit.
	maxQueued = 2*wire.MaxValue + 1<<20
)

// A writer is the sending direction of a connection. Frames are queued under its mutex. One
// goroutine at a time writes, and goes on until the queue is empty. There is no timer: frames
// that are queued during a write make up the next one.
type writer struct {
	w io.Writer

	mu      sync.Mutex // guards the fields below, and those of the connection that say so
	out     queue
	spare   queue // empty, or being written
	writing bool  // a goroutine is writing, or will be
	broken  error // why nothing more can be written
}

// writeQueuedLocked writes the queue, and does not hold the mutex meanwhile. The caller has
// set writing. It must repeat this until the queue is empty, or make another goroutine do so.
func (w *writer) writeQueuedLocked() {
	w.out, w.spare = w.spare, w.out
	batch := w.spare
	w.mu.Unlock()
	err := batch.writeTo(w.w)
	batch.reset()
	w.mu.Lock()
	w.spare = batch
	if err != nil && w.broken == nil {
		w.broken = err
	}
}

// A queue has frames that wait to be written.
type queue struct {
	buf    []byte  // the frames, without the values that are referred to
	values []value // by position
	size   int     // bytes of both
}

// A value is part of a frame: it belongs between buf[:at] and buf[at:] of its queue.
type value struct {
	at    int
	bytes []byte
}

// answer queues the answer to a key.
func (q *queue) answer(id uint64, index int, a Answer) {
	before := len(q.buf)
	q.buf = appendAnswer(q.buf, id, index, a)
	if len(a.Value) > copiedValue {
		if len(q.buf) < leadBytes {
			var heartbeats [leadBytes]byte
			q.buf = slices.Insert(q.buf, before, heartbeats[len(q.buf):]...)
		}
		q.values = append(q.values, value{len(q.buf), wire.Bytes(a.Value)})
		q.size += len(a.Value)
	} else {
		q.buf = append(q.buf, a.Value...)
	}
	q.size += len(q.buf) - before
}

// append queues a frame, which must not change afterwards. Most of a large frame, such as that of a Set or a handoff, is only
// referred to.
func (q *queue) append(frame []byte) {
	q.size += len(frame)
	if len(frame) <= wire.LargeValue {
		q.buf = append(q.buf, frame...)
		return
	}
	q.buf = append(q.buf, frame[:leadBytes]...)
	q.values = append(q.values, value{len(q.buf), frame[leadBytes:]})
}

func (q *queue) empty() bool { return q.size == 0 }

// full reports whether the queue should be written before more is added. Values that are only
// referred to take none of its memory, so it may have more of them.
func (q *queue) full() bool { return len(q.buf) >= maxCopied || q.size > maxBatch-maxBuffer }

// writeTo writes the whole queue.
func (q *queue) writeTo(w io.Writer) error {
	if len(q.values) == 0 {
		_, err := w.Write(q.buf)
		return err
	}
	pieces := make(net.Buffers, 0, 2*len(q.values)+1)
	from := 0
	for _, v := range q.values {
		pieces = append(pieces, q.buf[from:v.at], v.bytes)
		from = v.at
	}
	if from < len(q.buf) {
		pieces = append(pieces, q.buf[from:])
	}
	_, err := pieces.WriteTo(w)
	return err
}

// reset empties the queue. It keeps the memory, unless that is unusually large.
func (q *queue) reset() {
	clear(q.values)
	q.buf, q.values, q.size = q.buf[:0], q.values[:0], 0
	if cap(q.buf) > maxCopied*3/2 {
		q.buf = nil
	}
}
