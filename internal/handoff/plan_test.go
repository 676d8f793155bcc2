package handoff

import (
	"slices"
	"strings"
	"testing"

	"github.com/peercache/peercache/consistenthash"
)

// tableOf returns a table with a node for each letter.
func tableOf(letters string) *consistenthash.Table {
	var nodes []consistenthash.Node
	for id := range strings.SplitSeq(letters, "") {
		nodes = append(nodes, consistenthash.Node{ID: id, Weight: 1})
	}
	return consistenthash.New(nodes)
}

func holdersOf(t *consistenthash.Table, hash uint64, n int) (ids []string) {
	for _, i := range t.AppendOwners(nil, consistenthash.Slot(hash), n) {
		ids = append(ids, t.Nodes()[i].ID)
	}
	return ids
}

func TestEachNewHolderGetsAnEntryOnce(t *testing.T) {
	from, to := tableOf("abc"), tableOf("abcde")
	for holders := 1; holders <= 3; holders++ {
		for seed := range uint64(200) {
			hash := consistenthash.Hash(seed, "key")
			had := holdersOf(from, hash, holders)
			var got []string
			for _, self := range had {
				got = append(got, newPlan(from, to, self, false).targets(hash, holders)...)
			}
			want := slices.DeleteFunc(holdersOf(to, hash, holders), func(id string) bool { return slices.Contains(had, id) })
			if !slices.Equal(got, want) {
				t.Fatalf("the holders %q send an entry to %q, want %q", had, got, want)
			}
		}
	}
}

func TestLeavingNodeSendsToNextOwner(t *testing.T) {
	from, to := tableOf("abc"), tableOf("bc")
	for seed := range uint64(200) {
		hash := consistenthash.Hash(seed, "key")
		if got, want := newPlan(from, to, "a", true).targets(hash, 1), holdersOf(to, hash, 1); !slices.Equal(got, want) {
			t.Fatalf("an entry of %q goes to %q, want %q", holdersOf(from, hash, 1), got, want)
		}
	}
}
