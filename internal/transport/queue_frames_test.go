package transport

import (
	"bytes"
	"slices"
	"testing"

	"github.com/peercache/peercache/internal/wire"
)

// The frames of Sets and handoffs have their values in them.
func TestQueueDoesNotCopyLargeFrames(t *testing.T) {
	frames := [][]byte{
		bytes.Repeat([]byte("set "), wire.LargeValue), bytes.Repeat([]byte("handoff "), wire.LargeValue), []byte("small"),
		bytes.Repeat([]byte("s"), wire.LargeValue+1),
	}
	var q queue
	for _, frame := range frames {
		q.append(frame)
	}
	if len(q.buf) > 1<<10 {
		t.Errorf("the queue has copied %d bytes, want hardly any", len(q.buf))
	}
	var written bytes.Buffer
	if err := q.writeTo(&written); err != nil || !bytes.Equal(written.Bytes(), slices.Concat(frames...)) || written.Len() != q.size {
		t.Errorf("the queue of %d bytes writes %d, %v, want the frames in their order", q.size, written.Len(), err)
	}
}
