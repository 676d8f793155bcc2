package transport

import (
	"sync"

	"github.com/peercache/peercache/internal/wire"
)

// maxPooledFrame leaves room for a full batch of a handoff: 1 MiB, and a last value of up to about 3 MiB (arbitrary).
const maxPooledFrame = 4 << 20

// A framePool reuses the memory of large requests. A handoff would otherwise make as much garbage as it moves, at both
// ends. So nothing may keep a part of such a frame. The zero value is ready.
type framePool struct{ buffers sync.Pool }

func isPooled(size int) bool { return size > wire.LargeValue && size <= maxPooledFrame }

// get returns an empty buffer with room for size bytes, or nil. It drops a buffer that is too small.
func (p *framePool) get(size int) []byte {
	if !isPooled(size) {
		return nil
	}
	if b, ok := p.buffers.Get().(*[]byte); ok && cap(*b) >= size {
		return *b
	}
	return nil
}

// put takes a frame that nothing refers to any more.
func (p *framePool) put(frame []byte) {
	if isPooled(cap(frame)) {
		p.buffers.Put(new(frame[:0]))
	}
}
