package transport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/peercache/peercache/internal/wire"
)

// flushBytes is how many bytes of values are collected before a part of a POST's answer is
// sent.
const flushBytes = 1 << 20

// A postReply answers one POST. Only the goroutine of its handler writes to the peer.
type postReply struct {
	transport *Transport
	accept    acceptFunc
	w         http.ResponseWriter
	control   *http.ResponseController
	ctx       context.Context // ends with the handler
	next      *wire.Response  // to be sent
	size      int             // bytes of values in it
	buf       []byte
	failed    bool // nothing more can be sent

	wake chan struct{} // tells the handler of a change below; has room for one

	mu      sync.Mutex // guards the fields below
	todo    []func()   // left to the handler by other goroutines
	waiting int        // answers and goroutines that the handler waits for
}

// read reads the one frame of a request.
func (p *postReply) read(body io.ReadCloser, req *wire.Request) error {
	frames := wire.NewReader(http.MaxBytesReader(p.w, body, wire.MaxFrame+16))
	b, err := frames.Next()
	if err != nil {
		return fmt.Errorf("peercache: reading the request: %w", err)
	}
	if err := wire.Unmarshal(b, req); err != nil {
		return malformed(err)
	}
	if _, err := frames.Next(); !errors.Is(err, io.EOF) {
		return fmt.Errorf("%w: more than one frame in a request", wire.ErrMalformed)
	}
	// Not after an error: then the server reads on (TestStalledRequestIsClosed).
	_ = p.control.SetReadDeadline(time.Time{})
	return nil
}

// serve has the request answered, and returns when the answer is sent.
func (p *postReply) serve(req *wire.Request) {
	p.next = &wire.Response{Hello: p.transport.config.Server.Hello()}
	session, status, text := p.accept(req.GetHello())
	if status != wire.Status_OK {
		p.w.Header().Set("Connection", "close") // another process may listen here too
	}
	if status == wire.Status_OK && req.GetHorizon() != nil {
		if err := session.Require(req.GetHorizon()); err != nil {
			status, text = wire.Status_BAD_REQUEST, err.Error()
		}
	}
	if status == wire.Status_OK {
		if a, ok := p.transport.held.redeem(req); ok { // only its second connection is not upgraded
			p.Answer(0, a)
		} else {
			serve(session, req, p)
		}
		status = p.wait()
	}
	if status != wire.Status_OK {
		p.next.Status, p.next.Text = status, wire.Clip(text)
	}
	p.flush()
}

// wait sends answers as they come, and heartbeats in between, until there are no more to wait
// for. It returns the status of the request.
func (p *postReply) wait() wire.Status {
	var beat <-chan time.Time // most requests are answered already, and need no ticker
	for {
		todo, waiting := p.take()
		for _, f := range todo {
			f()
		}
		if waiting == 0 {
			return wire.Status_OK
		}
		p.flushAnswers()
		if beat == nil {
			ticker := time.NewTicker(beatInterval)
			defer ticker.Stop()
			beat = ticker.C
		}
		select {
		case <-p.wake:
		case <-beat:
			p.send(wire.Heartbeat)
		case <-p.ctx.Done():
			return wire.Status_OK // the peer has gone
		case <-p.transport.config.Context.Done():
			return wire.Status_DRAINING
		}
	}
}

func (p *postReply) take() (todo []func(), waiting int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	todo, p.todo = p.todo, nil
	return todo, p.waiting
}

// expect makes the handler wait for n more answers or goroutines.
func (p *postReply) expect(n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waiting += n
}

// leave leaves f to the handler, which then waits for n less.
func (p *postReply) leave(n int, f func()) {
	if p.ctx.Err() != nil {
		return // the handler will not run f, which would keep its value until the request's last load ends
	}
	p.mu.Lock()
	p.waiting -= n
	p.todo = append(p.todo, f)
	p.mu.Unlock()
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

// Answer adds the answer to a key to the next response.
func (p *postReply) Answer(i int, a Answer) {
	if p.size += len(a.Value); p.size > flushBytes {
		p.flushAnswers()
		p.size = len(a.Value)
	}
	p.next.Answers = append(p.next.Answers, &wire.Answer{
		Index:       uint32(i),
		Status:      a.Status,
		TooLarge:    a.TooLarge,
		MoreCallers: a.MoreCallers,
		KeepStale:   a.KeepStale,
		SharedError: wire.Status(a.SharedError),
		Value:       wire.Bytes(a.Value),
		TtlMs:       uint64(a.TTL / time.Millisecond),
		Text:        a.Text,
	})
}

func (p *postReply) Respond(resp *wire.Response) {
	p.flushAnswers()
	resp.Hello, resp.Text = p.next.GetHello(), wire.Clip(resp.GetText())
	p.next = resp
}

func (p *postReply) Later(n int) Answers {
	p.expect(n)
	return postAnswers{p, 1}
}

func (p *postReply) Go(f func(ctx context.Context, r Reply)) {
	p.expect(1)
	started := p.transport.config.Go(func() {
		defer p.leave(1, func() {})
		f(p.ctx, postGoReply{postAnswers{p, 0}})
	})
	if !started {
		p.expect(-1)
		p.Respond(&wire.Response{Status: wire.Status_DRAINING})
	}
}

// postAnswers answer from any goroutine: they leave the answers to the handler.
type postAnswers struct {
	*postReply
	each int // by how much an answer lowers waiting: 1 for Later, 0 for Go
}

func (p postAnswers) Answer(i int, a Answer) {
	p.leave(p.each, func() { p.postReply.Answer(i, a) })
}

// A postGoReply is the reply of a function that Go runs. The handler waits for the function.
type postGoReply struct{ postAnswers }

func (p postGoReply) Respond(resp *wire.Response) {
	p.leave(0, func() { p.postReply.Respond(resp) })
}

// flushAnswers sends the next response if there are answers in it.
func (p *postReply) flushAnswers() {
	if len(p.next.GetAnswers()) > 0 {
		p.flush()
	}
}

// flush sends the next response.
func (p *postReply) flush() {
	buf, err := wire.AppendFrame(p.buf[:0], p.next)
	if err != nil {
		p.failed = true
		return
	}
	p.buf = buf
	p.next, p.size = &wire.Response{}, 0
	p.send(buf)
}

func (p *postReply) send(b []byte) {
	if p.failed {
		return
	}
	_ = p.control.SetWriteDeadline(time.Now().Add(bodyTimeout))
	if _, err := p.w.Write(b); err != nil {
		p.failed = true
		return
	}
	// A writer that cannot flush, such as http.TimeoutHandler's, sends everything at the end.
	err := p.control.Flush()
	p.failed = err != nil && !errors.Is(err, http.ErrNotSupported)
}
