// Package clock has the time by which entries expire and peers time out.
//
// A time is a number of nanoseconds on the monotonic clock, an int64, so that a
// jump of the wall clock moves no expiry. It means something within one process only:
// a peer can only send it back.
//
// The zero time is decades ago, also within a synctest bubble. So a field that says
// until when something holds, or when it last happened, needs no initial value.
package clock

import (
	"math"
	"sync"
	"time"
)

// start is the time at which the process starts: 73 years. The clock of a synctest bubble begins in the year 2000, so its
// times are positive too, until 2073. The expiry of an entry adds MaxTTL and StaleFor, of up to 73 years each, and the sum
// still leaves 73 years for the process to run (TestZeroIsLongAgo).
const start = 1 << 61

// base is the reading of the machine's clock at the time start.
var base = time.Now()

// The ends of time.
const (
	Past  = 0             // the zero time, at which nothing has happened or expired
	Never = math.MaxInt64 // an expiry that never comes
)

// Now returns the current time.
func Now() int64 { return start + int64(time.Since(base)) }

// After returns the time d after t, at most Never.
func After(t int64, d time.Duration) int64 {
	if sum := t + int64(d); sum >= t {
		return sum
	}
	return Never
}

// Mark returns the current time in the form that a peer gets, and sends back later: in nanoseconds since the start of the
// process. All releases use that form, so a mark is plausible even if it comes back to another release at the same URL.
func Mark() uint64 { return uint64(Now() - start) }

// OfMark returns the time of a mark. The peer may have sent any number.
func OfMark(mark uint64) int64 { return max(After(int64(mark), start), Past) }

// A Limiter lets something happen at most once a minute, such as a line in the log.
// The zero value is ready.
type Limiter struct {
	mu   sync.Mutex // guards the fields below
	next int64
}

// Allow reports whether a minute has passed since it last returned true.
func (l *Limiter) Allow() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := Now()
	if now < l.next {
		return false
	}
	l.next = After(now, time.Minute)
	return true
}
