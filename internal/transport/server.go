package transport

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
	"github.com/peercache/peercache/internal/wire"
)

// errRefused closes the connection of a peer that was told why.
var errRefused = errors.New("peercache: the hello was refused")

// A serverConn is a connection over which one peer sends requests. Its reading goroutine
// answers from memory. While a peer does not accept its answers, no more of its requests are
// read, so that TCP holds the peer back. Answers that take longer are queued by the goroutine
// that has them, which never waits for a peer.
type serverConn struct {
	writer
	transport *Transport
	accept    acceptFunc
	conn      net.Conn
	addr      string       // of the peer, for the log
	tls       *securedConn // conn, if there is a secret
	named     bool         // the peer's certificate names its URL
	proven    string       // the peer's URL by its certificate; "" if that names none
	lane      string       // see laneHeader
	boot      uint64       // of the peer, once its hello is accepted
	in        frameReader
	src       io.Reader       // the source of in; Read adds the deadlines
	ended     context.Context // ends with the connection, and when this process has left

	// The fields below are the reading goroutine's.

	session Session // nil before the hello was accepted
	get     getRequest
	group   group
	reply   connReply
	inFrame bool  // the read deadline is that of a request that has begun to arrive
	readSet int64 // when the read deadline was last set for an idle connection
	beatAt  int64 // when the last heartbeat for an arriving request was sent

	// The fields below are guarded by the writer's mutex.

	working  map[uint64]struct{} // requests that are answered later
	backlog  backlog             // empty unless a goroutine is writing
	beats    *time.Timer         // calls beat while working has requests; nil before the first
	writeSet int64               // when the write deadline was last set
	room     chan struct{}       // closed after the next write; nil if no goroutine waits for it
	closed   bool
}

// newServerConn returns a connection on which early has arrived already.
func newServerConn(t *Transport, conn net.Conn, early []byte) *serverConn {
	s := &serverConn{transport: t, accept: t.config.Server.Accept, conn: conn, src: conn, ended: t.config.Context}
	s.w = conn
	s.readSet = clock.Now()
	s.writeSet = s.readSet
	s.in.r = s
	s.reply.conn = s
	if len(early) > 0 {
		s.src = io.MultiReader(bytes.NewReader(early), conn)
	}
	return s
}

// run serves the connection until it ends.
func (s *serverConn) run() {
	ctx, cancel := context.WithCancel(s.transport.config.Context)
	defer cancel()
	s.ended = ctx
	defer context.AfterFunc(s.transport.config.Context, s.drain)()
	err := s.admit()
	for err == nil {
		err = s.serveNext()
	}
	s.transport.protocolError(s.addr, err)
	s.close()
}

// refuse tells the peer that this process has left. A status of HTTP would not do: with a secret, only
// the process itself may say so, because invalidations then count as acknowledged.
func (s *serverConn) refuse() {
	s.ended = context.WithoutCancel(s.ended) // the handshakes have time limits
	_ = s.admit()                            // the Server does not accept the hello
	s.close()
}

// admit does the TLS handshake, and exchanges hellos.
func (s *serverConn) admit() error {
	defer s.transport.handshakes.end(s)
	if err := s.shake(); err != nil {
		return err
	}
	return s.introduce()
}

// introduce reads the peer's hello, and answers whether it is accepted.
func (s *serverConn) introduce() error {
	s.inFrame = true // bodyTimeout is for all of the hello
	_ = s.conn.SetReadDeadline(time.Now().Add(bodyTimeout))
	frame, _, err := s.in.next()
	if err != nil {
		return err
	}
	var req wire.Request
	if err := wire.Unmarshal(frame, &req); err != nil {
		return malformed(err)
	}
	var session Session
	status, text := wire.Status_BAD_REQUEST, "the hello and the certificate name different nodes"
	if s.proven == "" || s.proven == req.GetHello().GetUrl() {
		session, status, text = s.accept(req.GetHello())
	}
	s.send(&wire.Response{Hello: s.transport.config.Server.Hello(), Status: status, Text: wire.Clip(text)})
	s.flush()
	if status != wire.Status_OK {
		return errRefused
	}
	s.session, s.boot = session, req.GetHello().GetBoot()
	s.in.pool = &s.transport.frames
	return nil
}

// Read reads for the frameReader. The peer may take idleTimeoutServer until its next request,
// and bodyTimeout to finish one that has begun to arrive.
func (s *serverConn) Read(b []byte) (int, error) {
	switch now := clock.Now(); {
	case s.session == nil: // introduce has set the deadline, and the answer to the hello must be the first frame
	case s.in.partial():
		s.awaitRest(now)
	case s.inFrame || time.Duration(now-s.readSet) > idleTimeoutServer/15: // sooner it is not worth the call
		s.idleDeadline(now)
	}
	return s.src.Read(b)
}

// awaitRest is called each time that a part of a request has arrived. It sends heartbeats, because on a narrow or long link a large
// request takes longer than silenceTimeout. A timer must not send them: if the rest of the request is lost, the peer has to notice
// that as silence (TestRequestThatStopsArrivingIsSilence).
func (s *serverConn) awaitRest(now int64) {
	if !s.inFrame {
		s.inFrame = true
		_ = s.conn.SetReadDeadline(time.Now().Add(bodyTimeout))
	}
	if now >= clock.After(s.beatAt, beatInterval) && s.in.partialSize() > promptBytes {
		s.beatAt = now
		s.mu.Lock()
		defer s.mu.Unlock()
		s.beatLocked()
	}
}

func (s *serverConn) idleDeadline(now int64) {
	s.inFrame, s.readSet = false, now
	_ = s.conn.SetReadDeadline(time.Now().Add(idleTimeoutServer))
}

// serveNext serves the next request.
func (s *serverConn) serveNext() error {
	if !s.in.ready() {
		s.serveGroup() // the next read overwrites its keys
		s.flush()
	}
	frame, owned, err := s.in.next()
	if s.inFrame {
		s.idleDeadline(clock.Now())
	}
	if err != nil {
		return err
	}
	if s.get.parse(frame) {
		s.serveGet()
		return nil
	}
	s.serveGroup()
	if req, ok := parseInvalidate(frame); ok {
		s.reply.id = req.GetId()
		s.session.Do(req, &s.reply)
		return nil
	}
	var req wire.Request
	if err := wire.Unmarshal(frame, &req); err != nil {
		return malformed(err)
	}
	if owned { // Unmarshal has copied all that it needs
		s.transport.frames.put(frame)
	}
	if req.GetHorizon() != nil {
		if err := s.session.Require(req.GetHorizon()); err != nil {
			return malformed(err)
		}
	}
	s.reply.id = req.GetId()
	if a, ok := s.transport.held.redeem(&req); ok {
		s.reply.answerHere(0, a)
	} else if req.GetOp() != nil || req.GetId() != 0 { // otherwise it only tells the horizon
		serve(s.session, &req, &s.reply)
	}
	return nil
}

// send queues a response.
func (s *serverConn) send(resp *wire.Response) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.queueLocked(resp)
}

func (s *serverConn) queueLocked(resp *wire.Response) {
	if frame, err := wire.AppendFrame(nil, resp); err == nil { // always: none is over the limit
		s.out.append(frame)
	}
}

// flush writes the queue. If another goroutine is writing, flush waits only while the queue or
// the backlog is too long.
func (s *serverConn) flush() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.writing && (s.out.full() || s.backlog.bytes > maxQueued) && s.broken == nil {
		s.awaitRoomLocked()
	}
	if !s.writing {
		s.writing = true
		s.writeAllLocked()
	}
}

// awaitRoomLocked waits for the end of the write that is under way.
func (s *serverConn) awaitRoomLocked() {
	if s.room == nil {
		s.room = make(chan struct{})
	}
	room := s.room
	s.mu.Unlock()
	<-room
	s.mu.Lock()
}

func (s *serverConn) makeRoomLocked() {
	if s.room != nil {
		close(s.room)
		s.room = nil
	}
}

// writeSoonLocked starts a goroutine that writes the queue, unless one is writing.
func (s *serverConn) writeSoonLocked() {
	if s.writing || s.broken != nil {
		return
	}
	s.writing = true
	go func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.writeAllLocked()
	}()
}

// writeAllLocked writes until the queue and the backlog are empty. The caller has set writing.
func (s *serverConn) writeAllLocked() {
	for s.broken == nil && (!s.out.empty() || !s.backlog.empty()) {
		s.backlog.moveTo(&s.out)
		if now := clock.Now(); time.Duration(now-s.writeSet) > bodyTimeout/5 {
			s.writeSet = now
			_ = s.conn.SetWriteDeadline(time.Now().Add(bodyTimeout * 6 / 5))
		}
		s.writeQueuedLocked()
		s.makeRoomLocked()
	}
	s.writing = false
	if s.broken != nil {
		s.out.reset()
		s.backlog = backlog{}
		s.makeRoomLocked()
		_ = s.conn.Close() // which ends the reading goroutine
	}
}

// drain ends the connection because this process has left. Answers that are queued go out.
// Requests that wait for theirs are answered Status_DRAINING, so that the peer asks another
// process.
func (s *serverConn) drain() {
	s.mu.Lock()
	for id := range s.working {
		s.queueLocked(&wire.Response{Id: id, Status: wire.Status_DRAINING})
	}
	clear(s.working)
	_ = s.conn.SetWriteDeadline(time.Now().Add(closeTimeout))
	s.writeSet = clock.Now()
	for s.writing && s.broken == nil {
		s.awaitRoomLocked()
	}
	s.writing = true
	s.writeAllLocked()
	s.mu.Unlock()
	_ = s.conn.Close()
}

// close closes the connection.
func (s *serverConn) close() {
	s.mu.Lock()
	s.closed = true
	if s.broken == nil {
		s.broken = net.ErrClosed
	}
	s.makeRoomLocked()
	s.mu.Unlock()
	_ = s.conn.Close()
}
