package invalidation

import (
	"slices"
	"testing"
)

func TestSeqSetJoinsRangesThatTouch(t *testing.T) {
	var s seqSet
	for _, step := range []struct {
		seq  uint64
		want seqSet
	}{
		{7, seqSet{{1, 7, 7}}},
		{3, seqSet{{1, 3, 3}, {1, 7, 7}}},
		{4, seqSet{{1, 3, 4}, {1, 7, 7}}},
		{6, seqSet{{1, 3, 4}, {1, 6, 7}}},
		{5, seqSet{{1, 3, 7}}},
	} {
		if s.add(ID{1, step.seq}); !slices.Equal(s, step.want) {
			t.Fatalf("after %d the set is %v, want %v", step.seq, s, step.want)
		}
	}
}
