package main

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"
	"time"
)

// The requests of a turn reach each process over a TCP connection from the parent, and each gets a reply. So a process is
// woken by its network poller, as a service is, and not by a timer. The parent's work is not measured.

// requestSize is the length of a request on a socket, and of its reply.
const requestSize = 4

// A balancer is the parent's end of the connections to the processes of a cluster.
type balancer struct {
	conns   []net.Conn
	readers sync.WaitGroup
}

// connect adds a process.
func (b *balancer) connect(ctx context.Context, address string) error {
	conn, err := (&net.Dialer{Timeout: starting}).DialContext(ctx, "tcp4", address)
	if err != nil {
		return err
	}
	b.conns = append(b.conns, conn)
	b.readers.Go(func() { _, _ = io.Copy(io.Discard, conn) }) // the process itself counts how its requests went
	return nil
}

// send deals requests to the processes in turn, one at each interval, whether the earlier ones are answered or not.
func (b *balancer) send(requests []request, interval, timeout time.Duration) error {
	begin := time.Now()
	for _, conn := range b.conns {
		if err := conn.SetWriteDeadline(begin.Add(timeout)); err != nil {
			return err
		}
	}
	for i, r := range requests {
		time.Sleep(time.Until(begin.Add(time.Duration(i) * interval)))
		if _, err := b.conns[i%len(b.conns)].Write(binary.BigEndian.AppendUint32(nil, uint32(r))); err != nil {
			return err
		}
	}
	return nil
}

func (b *balancer) close() (err error) {
	for _, conn := range b.conns {
		err = errors.Join(err, conn.Close())
	}
	b.readers.Wait()
	return err
}

// A socket is a process's end of its connection.
type socket struct {
	in  *bufio.Reader
	out io.Writer // safe for concurrent use
}

// acceptBalancer waits for the parent's connection, and closes the listener.
func acceptBalancer(l net.Listener) (socket, error) {
	giveUp := time.AfterFunc(starting, func() { _ = l.Close() }) // the parent may have ended
	defer giveUp.Stop()
	conn, err := l.Accept()
	return socket{bufio.NewReader(conn), conn}, errors.Join(err, l.Close())
}

// maxRunning bounds the memory of a process whose store cannot keep up. Arbitrary: two seconds of requests.
const maxRunning = 4096

// serveSocket answers the next n requests of the socket, each on a goroutine of its own. If the socket fails, the rest count as failed.
func (s *server) serveSocket(ctx context.Context, n int) {
	var wg sync.WaitGroup
	defer wg.Wait()
	running := make(chan struct{}, maxRunning)
	for left := n; left > 0; left-- {
		message := make([]byte, requestSize)
		if _, err := io.ReadFull(s.socket.in, message); err != nil {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.counts.add(counts{Requests: int64(left), Failed: int64(left), Error: err.Error()})
			return
		}
		running <- struct{}{}
		wg.Go(func() {
			s.handle(ctx, request(binary.BigEndian.Uint32(message)))
			_, _ = s.socket.out.Write(message) // the next read reports a broken connection
			<-running
		})
	}
}
