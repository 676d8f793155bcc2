package node

import (
	"testing"
	"time"
)

// A ring is built with the lock of the current ring held, for milliseconds. Calls that read the ring do not
// wait for it.
func TestReadingRingDoesNotWaitForNewRing(t *testing.T) {
	n := newTestNode(t)
	c := newTestCache(n)
	n.current.lock()
	defer n.current.unlock()
	got := make(chan error, 1)
	go func() {
		err := get(t.Context(), c, "k")
		n.Owners()
		n.Stats()
		got <- err
	}()
	select {
	case err := <-got:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(10 * time.Second):
		t.Error("Get waits for the ring to be built")
	}
}
