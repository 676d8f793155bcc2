package handoff

import (
	"slices"
	"testing"
)

func TestRescuersSyncWithDifferentPeers(t *testing.T) {
	all := []string{"a", "b", "c", "d"}
	for i, want := range [][]string{{"b", "c"}, {"c", "d"}, {"d", "a"}, {"a", "b"}} {
		if got := peersAfter(all[i], slices.Concat(all[:i], all[i+1:])); !slices.Equal(got, want) {
			t.Errorf("%s syncs with %q, want %q", all[i], got, want)
		}
	}
	if got := peersAfter("a", nil); len(got) != 0 {
		t.Errorf("the last survivor syncs with %q, want none", got)
	}
}
