package membership

import (
	"bytes"
	"net"
	"testing"
	"time"
)

func TestAddressOfAnotherClusterIsForgotten(t *testing.T) {
	for name, change := range map[string]func(*Config){
		"other name":   func(c *Config) { c.Cluster = "else" },
		"shorter name": func(c *Config) { c.Cluster = "x" },
		"longer name":  func(c *Config) { c.Cluster = "another-service" },
		"other secret": func(c *Config) { c.Keys = [][]byte{bytes.Repeat([]byte{1}, 32)} },
		"proxy":        nil, // it may be in front of a member that is cut off
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, start startFunc, network *memoryNet) {
				all := startJoined(t, 2, start)
				a, addr := all[0], all[1].Addr()
				time.Sleep(time.Second)
				all[1].Stop()
				awaitStates(t, a, time.Minute, "http://n0 joining")
				want := 0
				if change != nil {
					network.configure = change
					start("stranger", 1)
				} else {
					l, _ := network.network(addr).Listen("tcp", addr)
					defer l.Close()
					go hangUp(l)
					want = 1
				}
				a.run(func() { a.reconnect(nil) })
				time.Sleep(5 * time.Second)
				before := network.traffic().streams
				time.Sleep(10 * time.Second)
				if failed, tries := len(a.members.failedPeers()), network.traffic().streams-before; failed != want || (tries > 0) != (want > 0) {
					t.Errorf("%d failed members, which are tried %d more times, want %d", failed, tries, want)
				}
			})
		})
	}
}

// hangUp closes each connection after its first words.
func hangUp(l net.Listener) {
	for {
		conn, err := l.Accept()
		if err != nil {
			return
		}
		_, _ = conn.Read(make([]byte, 1024))
		_ = conn.Close()
	}
}
