package peercache

import (
	"context"
	"testing"
	"time"
)

// A ring is built with the lock of the current ring held, for milliseconds. Calls that read the ring do not
// wait for it.
func TestReadingRingDoesNotWaitForNewRing(t *testing.T) {
	n, err := NewNode("http://127.0.0.1:8080", nil)
	if err != nil {
		t.Fatal(err)
	}
	c := New("c", func(context.Context, string) (string, time.Duration, error) { return "v", time.Hour, nil }, &Options{Node: n})
	n.current.lock()
	defer n.current.unlock()
	got := make(chan error, 1)
	go func() {
		_, err := c.Get(t.Context(), "k")
		n.Peers()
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
