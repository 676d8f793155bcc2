package gossipnet

import (
	"errors"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
)

// This file accepts streams. Strangers may open any number of them, so it bounds how many are open:
// otherwise no descriptors would remain for the service. At the bound it closes only the streams that have sent nothing.
// The others may be from hundreds of members that join at once.

const (
	// maxAccepted is half of the descriptors that some systems allow a process. Members need one for
	// milliseconds. If hundreds connect at once, some wait in the system's queue.
	maxAccepted = 128

	// helloTimeout is how long a stranger may hold a stream: two round trips of 200 ms, a lost packet,
	// and some patience with busy processes.
	helloTimeout = time.Second

	// silentTime is how long it may hold one without a word if others wait. A member's first words arrive
	// with the connection.
	silentTime = 50 * time.Millisecond
)

func (s *Sockets) acceptStreams() {
	var pause time.Duration
	for {
		conn, err := s.listener.Accept()
		if err != nil {
			if s.withdrawn.Load() || !s.retry("accepting a stream", err, &pause) {
				return
			}
			continue
		}
		pause = 0
		st, err := s.keep(conn, time.Now())
		if err != nil {
			return
		}
		s.wg.Go(func() { s.admit(st) })
		if !s.awaitRoom() {
			return
		}
	}
}

// admit hands a stream over to memberlist if a process of this cluster has opened it.
func (s *Sockets) admit(st *stream) {
	if err := s.check(st); err != nil {
		if s.ctx.Err() == nil && !errors.Is(err, errSilent) && !errors.Is(err, ErrWithdrawn) {
			s.observer.Refused(st.RemoteAddr().String()) // first: after the close, the statistics must show it
		}
		_ = st.Close()
		return
	}
	select {
	case s.streams <- st:
	case <-s.ctx.Done():
		_ = st.Close()
	}
}

func (s *Sockets) check(st *stream) error {
	if err := st.SetDeadline(time.Now().Add(helloTimeout)); err != nil {
		return errSilent // it is closed already
	}
	challenge, err := s.credentials.hear(st.Conn)
	if err != nil {
		return err
	}
	s.mu.Lock()
	st.heard = true
	s.mu.Unlock()
	return s.credentials.verify(st.Conn, challenge, func(boot uint64) error { return s.observer.Answered(boot, st.RemoteAddr()) })
}

// awaitRoom returns when fewer than maxAccepted accepted streams are open. Until then it closes those that
// are silent for too long. It returns false after Close.
func (s *Sockets) awaitRoom() bool {
	hasRoom := func() bool { _, full := s.silent(); return !full }
	for !hasRoom() {
		if silent, _ := s.silent(); len(silent) > 0 && clock.Confirm(hasRoom) {
			silent, _ = s.silent() // again: perhaps only this process was too busy to listen
			for _, st := range silent {
				_ = st.Close() // which ends its check
			}
			continue
		}
		select {
		case <-s.freed:
		case <-time.After(silentTime):
		case <-s.ctx.Done():
			return false
		}
	}
	return s.ctx.Err() == nil
}

// silent returns the accepted streams that have been silent for too long, and whether maxAccepted are open.
func (s *Sockets) silent() (silent []*stream, full bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	accepted := 0
	for st := range s.mu.open {
		if st.accepted.IsZero() {
			continue
		}
		accepted++
		if !st.heard && time.Since(st.accepted) >= silentTime {
			silent = append(silent, st)
		}
	}
	return silent, accepted >= maxAccepted
}
