package invalidation

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/peers"
)

// Peers that have not dropped the process yet would name it in their acknowledgements, and each call would wait for one more
// refused connection.
func TestEndedProcessIsStillNamedJustAfterItIsDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewStandalone()
		alive, dead := peers.Process{URL: "alive", Boot: 6, Named: peers.Active}, peers.Process{URL: "dead", Boot: 7, Named: peers.Active}
		p.peers.SetMembers([]peers.Process{alive, dead})
		p.peers.ReportEnd(dead.URL, dead.Boot, clock.Now())
		p.peers.SetMembers([]peers.Process{alive})
		for _, want := range []int{1, 0} {
			if r := p.Recipients(); len(r.ended) != want || len(r.Peers) != 1 {
				t.Errorf("the recipients are %q, and %d ended processes are named, want one and %d", r.Peers, len(r.ended), want)
			}
			time.Sleep(6 * time.Second)
		}
	})
}
