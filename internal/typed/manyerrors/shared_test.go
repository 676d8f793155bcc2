package manyerrors

import (
	"io"
	"testing"
)

func TestSharedErrorIsSearchedForMarksOnce(t *testing.T) {
	searches := 0
	search := func(error) []uint64 {
		searches++
		return []uint64{7}
	}
	shared := &sharedError{err: io.EOF}
	for range 2 {
		if got := shared.Marks(search); len(got) != 1 || searches != 1 {
			t.Errorf("got %v after %d searches, want one mark after one search", got, searches)
		}
	}
}
