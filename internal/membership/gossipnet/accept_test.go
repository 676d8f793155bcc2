package gossipnet

import (
	"errors"
	"io"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/peercache/peercache/internal/base/address"
)

// serveTest returns sockets that answer each member with one byte, and the number of strangers that they
// have refused.
func serveTest(t *testing.T) (*Sockets, *refusals) {
	t.Helper()
	s, refused := listenTest(t), new(refusals)
	s.Serve(refused)
	var server sync.WaitGroup
	server.Go(func() {
		for {
			select {
			case conn := <-s.StreamCh():
				server.Go(func() {
					_, _ = conn.Write([]byte{ackMessage})
					_ = conn.Close()
				})
			case <-s.ctx.Done():
				return
			}
		}
	})
	t.Cleanup(func() { s.Close(); server.Wait() })
	return s, refused
}

func exchange(from, with *Sockets) error {
	conn, err := from.DialTimeout(with.Addr().String(), 10*time.Second)
	if err != nil {
		return err
	}
	defer conn.Close()
	_, err = conn.Read(make([]byte, 1))
	return err
}

// As many as a large cluster has may start at the same time, at one address.
func TestManyMembersMayConnectAtOnce(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("overflows a short listen queue: Linux retries such connections, but other systems reset them")
	}
	s, refused := serveTest(t)
	from := listenTest(t)
	var members sync.WaitGroup
	var late atomic.Int64 // too late for helloTimeout, because this machine has no time
	for range 200 {
		members.Go(func() {
			began := time.Now()
			if err := exchange(from, s); err != nil && time.Since(began) < helloTimeout {
				t.Error(err)
			} else if err != nil {
				late.Add(1)
			}
		})
	}
	members.Wait()
	if n := refused.Load(); n > late.Load() {
		t.Errorf("%d members were refused, and %d of them were late", n, late.Load())
	}
}

func TestSilentStreamsKeepNoMemberOut(t *testing.T) {
	s, refused := serveTest(t)
	const extra = 20
	var strangers []net.Conn
	for range maxAccepted + extra {
		conn, err := systemNetwork().Dial(t.Context(), "tcp", s.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		strangers = append(strangers, conn)
	}
	if err := exchange(listenTest(t), s); err != nil {
		t.Errorf("a member among strangers: %v", err)
	}
	for i, conn := range strangers[:extra] { // the oldest
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, io.EOF) && !address.IsErrno(err, syscall.ECONNRESET) {
			t.Errorf("stream %d of a stranger: %v, want it closed", i, err)
		}
	}
	for end := time.Now().Add(time.Minute); refused.Load() < extra && time.Now().Before(end); { // silent ones are closed first
		<-time.After(time.Millisecond)
	}
	if n := refused.Load(); n < extra {
		t.Errorf("%d strangers were counted, want at least %d", n, extra)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := len(s.mu.open); n > maxAccepted {
		t.Errorf("%d streams are open, want at most %d", n, maxAccepted)
	}
}

// A load balancer or Kubernetes may check that the port is open.
func TestHealthCheckIsNoStranger(t *testing.T) {
	s, refused := serveTest(t)
	for _, hello := range []string{"", "GET / HTTP/1.1\r\n\r\n"} {
		conn, err := systemNetwork().Dial(t.Context(), "tcp", s.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		_, _ = io.WriteString(conn, hello)
		_ = conn.(*net.TCPConn).CloseWrite()
		_, _ = io.ReadAll(conn) // until the check has ended
		_ = conn.Close()
		s.Close()
		if got, want := refused.Load() != 0, hello != ""; got != want {
			t.Errorf("a stream with %q was counted: %t, want %t", hello, got, want)
		}
		s, refused = serveTest(t)
	}
}
