package membership

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

func TestPortIsFreeForTCPAndUDP(t *testing.T) {
	c := testConfig("a")
	system := SystemNetwork()
	misses := 3
	c.Network = &Network{Dial: system.Dial, Listen: system.Listen, ListenPacket: func(network, addr string) (net.PacketConn, error) {
		if misses--; misses >= 0 {
			return nil, syscall.EADDRINUSE
		}
		return system.ListenPacket(network, addr)
	}}
	startTest(t, c)

	misses = 1_000
	if _, err := New(t.Context(), c); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("New without a free port: error %v, want %v", err, syscall.EADDRINUSE)
	}
	if n := 1_000 - misses; n != bindAttempts {
		t.Errorf("New tried %d ports, want %d", n, bindAttempts)
	}
}

func TestBrokenListenerDoesNotSpin(t *testing.T) {
	bubble(t, func(t *testing.T, _ startFunc, network *memoryNet) {
		broken := network.network("10.0.0.1:7946")
		listen := broken.Listen
		var tries int
		broken.Listen = func(network, addr string) (net.Listener, error) {
			l, err := listen(network, addr)
			return brokenListener{l, func() { tries++ }}, err
		}
		var logged recordedLog
		c := testConfig("a")
		c.Bind, c.Network, c.Logger = "10.0.0.1:7946", broken, slog.New(&logged)
		g := startTest(t, c)
		time.Sleep(time.Minute)
		begin := time.Now()
		g.Stop()
		if took := time.Since(begin); took != 0 {
			t.Errorf("stop took %v, want none", took)
		}
		if tries < 60 || tries > 75 {
			t.Errorf("Accept was called %d times in a minute, want about 68: one a second", tries)
		}
		if n := len(logged.with("WARN gossip: accepting a stream: accept: too many open files")); n != logLimit {
			t.Errorf("%d lines logged in a minute, want %d: %q", n, logLimit, logged.lines)
		}
	})
}

type brokenListener struct {
	net.Listener
	tried func()
}

func (l brokenListener) Accept() (net.Conn, error) {
	l.tried()
	return nil, fmt.Errorf("accept: %w", syscall.EMFILE)
}

// listenTest returns sockets on loopback that do not serve yet.
func listenTest(t *testing.T) *sockets {
	t.Helper()
	s, err := listen(SystemNetwork(), netip.MustParseAddrPort("127.0.0.1:0"), func(slog.Level, string) {})
	if err != nil {
		t.Fatal(err)
	}
	if s.credentials, err = newCredentials("test", 1, nil); err != nil {
		t.Fatal(err)
	}
	s.refused, s.answered, s.received = func(string) {}, func(uint64, net.Addr) error { return nil }, func(net.Addr) {}
	t.Cleanup(s.close)
	return s
}

// A floodedConn delivers a packet many times at once, and then what its socket gets.
type floodedConn struct {
	net.PacketConn
	packet []byte
	left   int
	read   chan struct{} // closed when none is left
}

func (c *floodedConn) ReadFrom(b []byte) (int, net.Addr, error) {
	if c.left == 0 {
		return c.PacketConn.ReadFrom(b)
	}
	if c.left--; c.left == 0 {
		close(c.read)
	}
	return copy(b, c.packet), c.LocalAddr(), nil
}

func TestPacketsAreDroppedWhileMemberlistTakesNone(t *testing.T) {
	s := listenTest(t)
	flood := &floodedConn{s.conn, slices.Concat(s.credentials.label, []byte{pingMessage}), 2 * packetQueue, make(chan struct{})}
	s.conn = flood
	s.serve()
	select {
	case <-flood.read:
	case <-time.After(time.Minute):
		t.Fatal("the reader waits for memberlist")
	}
	if n := len(s.packets); n != packetQueue {
		t.Errorf("%d packets are queued, want %d", n, packetQueue)
	}
}

func TestCloseClosesOpenStreams(t *testing.T) {
	s := listenTest(t)
	s.serve()
	dialed, err := s.DialTimeout(s.bound.String(), 10*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	accepted := <-s.streams
	s.close()
	s.close()
	for _, conn := range []net.Conn{dialed, accepted} {
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
			t.Errorf("Read after close: %v, want %v", err, net.ErrClosed)
		}
	}
}

func TestGossipGoesToHostsOnly(t *testing.T) {
	for addr, want := range map[string]string{
		"10.0.0.1:7946":           "10.0.0.1:7946",
		"127.0.0.1:1":             "127.0.0.1:1",
		"[::1]:7946":              "[::1]:7946",
		"[::ffff:10.0.0.1]:7946":  "10.0.0.1:7946",
		"169.254.169.254:80":      "",
		"[::ffff:169.254.0.1]:80": "",
		"[fe80::1]:7946":          "",
		"[fe80::1%eth0]:7946":     "",
		"224.0.0.1:7946":          "",
		"[ff02::1]:7946":          "",
		"0.0.0.0:7946":            "",
		"[::]:7946":               "",
		"10.0.0.1:0":              "",
		"10.0.0.1":                "",
		"cache.example.com:7946":  "",
		"name/10.0.0.1:7946":      "",
	} {
		got, err := parseAddr(addr)
		if want == "" && err == nil {
			t.Errorf("parseAddr(%q) = %v, want an error", addr, got)
		}
		if want != "" && (err != nil || got.String() != want) {
			t.Errorf("parseAddr(%q) = %v, %v, want %s", addr, got, err, want)
		}
	}
}

func TestStreamAcceptedAfterCloseIsClosed(t *testing.T) {
	s := listenTest(t)
	s.close()
	here, there := net.Pipe()
	if _, err := s.keep(here, time.Now()); !errors.Is(err, net.ErrClosed) {
		t.Errorf("keep after close = %v, want %v", err, net.ErrClosed)
	}
	if _, err := there.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("the other end: %v, want %v", err, io.EOF)
	}
	if _, err := s.DialTimeout(listenTest(t).bound.String(), time.Second); !errors.Is(err, errWithdrawn) {
		t.Errorf("dial after close = %v, want %v", err, errWithdrawn)
	}
}

func TestFailedSendCountsAgainstPeer(t *testing.T) {
	s := listenTest(t)
	s.conn = failingPackets{s.conn}
	for _, addr := range []string{"127.0.0.1:1", "169.254.169.254:80", "<nil>:7946"} {
		err := s.send([]byte("x"), addr)
		op, ok := errors.AsType[*net.OpError](err)
		if !ok || op.Op != "write" || !strings.HasPrefix(op.Net, "udp") {
			t.Errorf("send to %s: error %#v, want a *net.OpError of a udp write, which memberlist looks for", addr, err)
		}
	}
}

type failingPackets struct{ net.PacketConn }

func (failingPackets) WriteTo([]byte, net.Addr) (int, error) { return 0, io.ErrClosedPipe }
