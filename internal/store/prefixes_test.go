package store

import "testing"

func TestPrefixRemovedDuringSweepStaysPending(t *testing.T) {
	var none *prefixes
	left := none.with("swept", 1).with("later", 2).after(1)
	if swept, later := left.latest("swept/k"), left.latest("later/k"); swept != 0 || later != 2 || left.after(2).latest("later/k") != 0 {
		t.Errorf("after the first sweep, the prefixes have the numbers %d and %d, want 0 and 2, and none after the second", swept, later)
	}
}
