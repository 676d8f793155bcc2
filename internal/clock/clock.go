// Package clock has the time by which entries expire and peers time out.
//
// A time is a number of nanoseconds on the monotonic clock, an int64, so that a
// jump of the wall clock moves no expiry. It means something within one process only:
// a peer can only send it back.
package clock

import (
	"math"
	"sync"
	"time"
)

// base is the origin of all times. Within a synctest bubble, whose clock starts in
// the year 2000, the time is about -27 years: no value can stand for "none", and
// nothing narrower than an int64 can hold it.
var base = time.Now()

// The ends of time.
const (
	Never = math.MaxInt64 // an expiry that never comes
	Past  = math.MinInt64 // a time at which nothing has expired
)

// Now returns the current time.
func Now() int64 { return int64(time.Since(base)) }

// After returns the time d after t, at most Never.
func After(t int64, d time.Duration) int64 {
	if sum := t + int64(d); sum >= t {
		return sum
	}
	return Never
}

// A Limiter lets something happen at most once a minute, such as a line in the log.
// The zero value is ready.
type Limiter struct {
	mu   sync.Mutex // guards the fields below
	next int64
	set  bool
}

// Allow reports whether a minute has passed since it last returned true.
func (l *Limiter) Allow() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := Now()
	if l.set && now < l.next {
		return false
	}
	l.set, l.next = true, After(now, time.Minute)
	return true
}
