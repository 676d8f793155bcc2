package membership

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/peercache/peercache/consistenthash"
)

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

// An attacker that recorded the streams of a member cannot use them again, not even the proofs of one process
// against another.
func TestRecordedStreamIsRefused(t *testing.T) {
	c := testConfig("a")
	c.Keys = [][]byte{bytes.Repeat([]byte{1}, 32)}
	a := startTest(t, c)
	var sent bytes.Buffer
	d := testConfig("b")
	d.Keys, d.Network = c.Keys, recording(&sent)
	mustJoin(t, startTest(t, d), a.Addr())
	if sent.Len() < 200 {
		t.Fatalf("only %d bytes were recorded: the test proves nothing", sent.Len())
	}
	conn, err := SystemNetwork().Dial(t.Context(), "tcp", a.Addr())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := conn.Write(sent.Bytes()); err != nil {
		t.Fatal(err)
	}
	answer, _ := io.ReadAll(conn)
	const challengeSize, proofSize = 32, 40
	if want := a.sockets.PacketOverhead() + challengeSize + proofSize; len(answer) > want {
		t.Errorf("the answer to a recorded stream has %d bytes, want at most %d: no members", len(answer), want)
	}
	host := a.host.(*fakeHost)
	host.mu.Lock()
	defer host.mu.Unlock()
	if len(host.refused) != 1 || host.refused[0] != conn.LocalAddr().String() {
		t.Errorf("refused %q, want %v", host.refused, conn.LocalAddr())
	}
}

// recording returns a network that copies all that is written to the streams that it dials.
func recording(to io.Writer) *Network {
	n := SystemNetwork()
	dial := n.Dial
	n.Dial = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		return recordedConn{conn, to}, err
	}
	return n
}

type recordedConn struct {
	net.Conn
	to io.Writer
}

func (c recordedConn) Write(b []byte) (int, error) {
	_, _ = c.to.Write(b)
	return c.Conn.Write(b)
}

// Without a secret, packets can name members that do not exist.
func TestPacketsNameLimitedMembers(t *testing.T) {
	g := startTest(t, testConfig("a"))
	taken := 0
	for i := range 2 * consistenthash.MaxNodes {
		if (events{g}).NotifyAlive(&memberlist.Node{Name: fmt.Sprint("http://", i, "@1")}) == nil {
			taken++
		}
	}
	if taken > consistenthash.MaxNodes || taken < consistenthash.MaxNodes-1 {
		t.Errorf("%d members are taken, want %d", taken, consistenthash.MaxNodes)
	}
	if err := (events{g}).NotifyAlive(&memberlist.Node{Name: g.members.name}); err != nil {
		t.Errorf("this process: %v", err)
	}
	if err := (events{startTest(t, testConfig("b"))}).NotifyAlive(&memberlist.Node{Name: strings.Repeat("x", maxName+1)}); err == nil {
		t.Error("a name is taken that no process has")
	}
}
