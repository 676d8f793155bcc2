package membership

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
)

func mustCredentials(tb testing.TB, cluster string, keys ...byte) *credentials {
	tb.Helper()
	var all [][]byte
	for _, b := range keys {
		all = append(all, bytes.Repeat([]byte{b}, 32))
	}
	c, err := newCredentials(cluster, 1, all)
	if err != nil {
		tb.Fatal(err)
	}
	return c
}

func TestNameOfClusterFitsLabel(t *testing.T) {
	longest := strings.Repeat("c", 255-len("peercache/1/"))
	if label := mustCredentials(t, longest).label; len(label) != 2+255 || label[1] != 255 {
		t.Errorf("a label of %d bytes says that it has %d", len(label)-2, label[1])
	}
	if _, err := newCredentials(longest+"c", 1, nil); err == nil {
		t.Error("newCredentials takes a name that does not fit")
	}
}

// A stream is handed over only if both sides have a key in common, in one cluster.
func TestStreamBeginsWithProofs(t *testing.T) {
	for name, test := range map[string]struct {
		client, server *credentials
		greet, check   error
	}{
		"no secret":          {mustCredentials(t, "a"), mustCredentials(t, "a"), nil, nil},
		"one secret":         {mustCredentials(t, "a", 1), mustCredentials(t, "a", 1), nil, nil},
		"change, old server": {mustCredentials(t, "a", 2, 1), mustCredentials(t, "a", 1, 2), nil, nil},
		"change, new server": {mustCredentials(t, "a", 1, 2), mustCredentials(t, "a", 2, 1), nil, nil},
		"other secret":       {mustCredentials(t, "a", 1), mustCredentials(t, "a", 2), errOtherSecret, errStranger},
		"secretive client":   {mustCredentials(t, "a", 1), mustCredentials(t, "a"), errOtherSecret, errStranger},
		"secretive server":   {mustCredentials(t, "a"), mustCredentials(t, "a", 1), errOtherSecret, errStranger},
		"other cluster":      {mustCredentials(t, "a", 1), mustCredentials(t, "b", 1), errHungUp, errStranger},
		"longer name":        {mustCredentials(t, "a", 1), mustCredentials(t, strings.Repeat("a", 99), 1), errHungUp, errStranger},
	} {
		t.Run(name, func(t *testing.T) {
			here, there := loopback(t)
			var checked error
			var server sync.WaitGroup
			server.Go(func() {
				challenge, err := test.server.hear(there)
				if err == nil {
					err = test.server.verify(there, challenge, func(uint64) error { return nil })
				}
				if checked = err; err != nil {
					_ = there.Close()
				}
			})
			_, greeted := test.client.greet(here)
			_ = here.Close()
			server.Wait()
			if !errors.Is(greeted, test.greet) || !errors.Is(checked, test.check) {
				t.Errorf("the client says %v, the server %v, want %v and %v", greeted, checked, test.greet, test.check)
			}
		})
	}
}

// loopback returns the two ends of a connection.
func loopback(t *testing.T) (here, there net.Conn) {
	t.Helper()
	l, err := SystemNetwork().Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if here, err = SystemNetwork().Dial(t.Context(), "tcp", l.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if there, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = here.Close(), there.Close() })
	return here, there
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
	if want := len(a.sockets.credentials.label) + challengeSize + proofSize; len(answer) > want {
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
