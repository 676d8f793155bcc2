package membership

import (
	"context"
	"net"
	"syscall"
	"testing"
	"time"
)

// The process is at 10.0.0.1, and all other addresses refuse connections.
func TestProcessLacksSeedsUnlessTheirNameListsIt(t *testing.T) {
	for name, tt := range map[string]struct {
		answer dnsAnswer
		seed   string
		want   bool
	}{
		"listed":                 {listOf(1), "peers", false},
		"listed beside another":  {listOf(1, 8), "peers", false},
		"listed after a while":   {dnsAnswer(noSuchName).until(5*time.Second, listOf(1, 8)), "peers", false},
		"listed at another port": {listOf(1), "peers:7000", true},
		"not listed":             {listOf(8), "peers", true},
		"no such name":           {noSuchName, "peers", true},
		"the name server fails":  {serverFailure, "peers", true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, start startFunc, network *memoryNet) {
				network.configure = func(c *Config) {
					c.Network.Dial = func(context.Context, string, string) (net.Conn, error) { return nil, syscall.ECONNREFUSED }
				}
				g := start("a", 1)
				enterWith(t, g, tt.answer, tt.seed)
				time.Sleep(10 * time.Second)
				if got := g.members.table.View().LacksSeeds(); got != tt.want {
					t.Errorf("LacksSeeds = %v, want %v", got, tt.want)
				}
			})
		})
	}
}
