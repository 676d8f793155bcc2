package peers

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/peercache/peercache/internal/clock"
)

// A cut-off may last for hours. Time alone must not end it, because Removes go on at the other side.
func TestPeersStayLostForAsLongAsThereIsNoContact(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table, lastContact := withGossip(), clock.Now()
		time.Sleep(time.Minute)
		table.Report("a", 1, Dropped)
		table.Report("b", 2, Dropped)
		time.Sleep(10 * SplitTime)
		if lost := table.View().MayBeAlive(lastContact); len(lost) != 2 {
			t.Errorf("%d peers count as lost long after they were dropped, want both", len(lost))
		}
	})
}
