package store

import (
	"strconv"
	"strings"
	"testing"
	"time"
)

func TestOutdatedPushEvictsNothing(t *testing.T) {
	s, log := newMember(func(cfg *Config) { cfg.MaxBytes = 100 << 10 })
	for i := range 500 {
		setBytes(s, strconv.Itoa(i), "cold")
	}
	proof := pushProof(t, s, "k", nil).OfEntry(nil, 3)
	remove(s, log, "k", versionOf(1, 1))
	verdict := accept(s, "k", resultOf(s, strings.Repeat("x", 60<<10), time.Hour), proof)
	if evictions := s.Stats().Evictions; verdict != Outdated || evictions > 0 {
		t.Errorf("the verdict is %d after %d evictions, want Outdated and none", verdict, evictions)
	}
}
