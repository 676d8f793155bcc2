package clock

import (
	"sync/atomic"
	"time"
)

const (
	// sampleTime is how long the timer runs whose lateness is measured: one period of a container's CPU limit.
	sampleTime = 100 * time.Millisecond

	// lateLimit is how late a timer may run. Go lets a goroutine keep a processor for 10 to 20 ms, so a program that merely
	// keeps its processors busy stays below it.
	lateLimit = 30 * time.Millisecond

	// starvedTime is how long a process counts as starved after a late timer. It spans many samples, because even on an
	// overloaded machine most timers are on time. And it outlasts the suspicions that gossip has raised meanwhile.
	starvedTime = 10 * time.Second
)

// A Starvation tells whether this process is short of CPU time, by how late a timer runs. The zero value is ready, and safe for
// concurrent use. A nil *Starvation is never starved.
//
// The timer runs only while IsStarved is being called, so that it does not wake an idle process. The first answer after a quiet time
// is therefore false.
type Starvation struct {
	due   atomic.Int64 // when the timer should run; Past if it is not set
	until atomic.Int64 // until when the process counts as starved
}

// IsStarved reports whether the timer has run late within the last 10 seconds, or is late now.
func (s *Starvation) IsStarved() bool {
	if s == nil {
		return false
	}
	now := Now()
	if due := s.due.Load(); due != Past {
		s.NoteLateness(time.Duration(now - due))
	} else if s.due.CompareAndSwap(Past, After(now, sampleTime)) {
		time.AfterFunc(sampleTime, func() { s.NoteLateness(time.Duration(Now() - s.due.Swap(Past))) })
	}
	return now < s.until.Load()
}

// NoteLateness notes by how much a timer is late. It is exported for tests in fake time, where no timer is ever late.
func (s *Starvation) NoteLateness(late time.Duration) {
	if late > lateLimit {
		s.until.Store(After(Now(), starvedTime))
	}
}
