package invalidation

import (
	"testing"
	"testing/synctest"

	"github.com/peercache/peercache/internal/peers"
)

// One member names another process as a member that has left already. The caller's gossip never knew it.
func TestRemoveDoesNotWaitForUnknownFormerMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, a, b := newCluster(t)
		gone := c.start()
		b.setMembers(a, gone)
		gone.leave()
		if err := a.remove(t.Context(), "k"); err != nil {
			t.Errorf("Remove: %v, want nil", err)
		}
	})
}

func TestProcessThatSyncedAndLeftIsNoRecipient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, a, b := newCluster(t)
		a.peers.Synced(b.url)
		a.peers.SetMembers(nil)
		if got := a.Recipients().Peers; len(got) != 1 {
			t.Errorf("recipients = %v, want the lost process, which has synced", got)
		}
		a.peers.Report(b.url, 0, peers.SaidGoodbye)
		if got := a.Recipients().Peers; len(got) != 0 {
			t.Errorf("recipients = %v, want none: it has left", got)
		}
	})
}
