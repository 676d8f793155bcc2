package engine

import (
	"testing"
	"testing/synctest"
	"time"
)

// The status page calls both. Under steady removals, a scan in each would double its time.
func TestStatsScansForRemovedPrefixesButHotKeysDoesNot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLoneProcess(t, func(*Config) {}).cache
		plant(c, "b/1", "v", time.Hour)
		c.own.store.RemovePrefixLocally("a/") // scans at once, so that the next prefix waits
		c.own.store.RemovePrefixLocally("b/")
		c.HotKeys()
		if n := c.own.store.Len(); n != 1 {
			t.Errorf("HotKeys leaves %d entries, want the removed one", n)
		}
		if n := c.Stats().Entries; n != 0 {
			t.Errorf("Stats counts %d entries, want none", n)
		}
	})
}
