// Package testport chooses the ports of servers that tests start as programs. Only tests and their helpers import it.
package testport

import (
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"testing"
)

// The ports are below those that systems give out for port 0, so that no other listener or connection gets one while its
// server starts. Each process begins at its own place, and goes on in order.
const (
	firstPort, ports = 10_000, 7_000
	processDistance  = 101
)

var taken atomic.Int64

// Addr returns a free host:port on loopback, another one at each call.
func Addr(t *testing.T) string {
	t.Helper()
	for range 100 {
		addr := fmt.Sprint("127.0.0.1:", firstPort+(int64(os.Getpid())*processDistance+taken.Add(1))%ports)
		if l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", addr); err != nil || l.Close() != nil {
			continue
		}
		// A child that another goroutine has just forked keeps a copy of the listener until its exec.
		conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", addr)
		if err != nil {
			return addr
		}
		_ = conn.Close() // nothing was written
	}
	t.Fatal("found no free port")
	return ""
}
