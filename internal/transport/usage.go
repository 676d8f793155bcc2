package transport

import (
	"time"

	"github.com/peercache/peercache/internal/base/clock"
)

// This file decides when a connection frees a buffer that has grown.
//
// One large GetMany grows the buffers of a connection to hundreds of KiB, and the lightest traffic
// then keeps the connection open for good. So a buffer is freed once no more than a quarter of it
// has been used for keepBuffer.
//
// The check runs when the buffer is next used. It needs no timer, because a connection that carries
// nothing for idleTimeout is closed.

const (
	// keepBuffer is how long a connection keeps a grown buffer that it does not need. A much shorter
	// time would cause garbage: with two seconds, a periodic GetMany allocated four times as much.
	keepBuffer = idleTimeout

	// smallBuffer is the size in bytes up to which a buffer is always kept.
	smallBuffer = firstBuffer
)

// A usage tracks how much of a buffer is used. It is guarded in the same way as its buffer. The zero
// value is ready to use.
type usage struct {
	peak     int   // the most bytes in use since the last call of isOversized
	neededAt int64 // when isOversized last found that the buffer was needed, by clock.Now
}

// note records that so many bytes of the buffer are in use.
func (u *usage) note(bytes int) { u.peak = max(u.peak, bytes) }

// isOversized reports whether the buffer, which has the given size in bytes, should be freed. It
// reads the clock only if the buffer has grown.
func (u *usage) isOversized(size int) bool {
	peak := u.peak
	u.peak = 0
	if size <= smallBuffer {
		return false
	}
	now := clock.Now()
	if peak > size/4 {
		u.neededAt = now
	}
	return time.Duration(now-u.neededAt) >= keepBuffer
}
