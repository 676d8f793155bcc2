package invalidation

import (
	"testing"
	"testing/synctest"
	"time"
)

// An endedPeer is a Judge that has proof of the end of one peer.
type endedPeer string

func (e endedPeer) Ended(peer string) (End, bool)           { return End{Boot: 7}, peer == string(e) }
func (e endedPeer) HasSuccessor(peer string, _ uint64) bool { return peer != string(e) }

// Peers that have not dropped the process yet would name it in their acknowledgements, and each call would wait for one more
// refused connection.
func TestEndedProcessIsStillNamedJustAfterItIsDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewStandalone()
		p.UseJudge(endedPeer("dead"))
		p.SetMembers([]string{"alive", "dead"})
		p.PeerJudged("dead")
		p.SetMembers([]string{"alive"})
		for _, want := range []int{1, 0} {
			if r := p.Recipients(); len(r.ended) != want || len(r.Peers) != 1 {
				t.Errorf("the recipients are %q, and %d ended processes are named, want one and %d", r.Peers, len(r.ended), want)
			}
			time.Sleep(namingTime + time.Second)
		}
	})
}
