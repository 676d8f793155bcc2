package memlimit

import (
	"log/slog"
	"runtime"
	"testing"
	"testing/fstest"
)

// Most programs never close their caches. If the claim stays, this test times out.
func TestClaimEndsWhenOwnerIsCollected(t *testing.T) {
	l := NewLedger(fstest.MapFS{})
	owner := new([64]byte)
	NewClaim(l, owner, Name{Cache: "users"}).Set(100, slog.Default())
	other := NewClaim(l, t, Name{Cache: "other"})
	total, _ := other.resize(0)
	if total != 100 {
		t.Fatalf("the total is %d, want 100", total)
	}
	runtime.KeepAlive(owner)
	for total != 0 {
		runtime.GC()
		total, _ = other.resize(0)
	}
}
