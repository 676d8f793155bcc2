package transport

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// connectionTo returns the only connection of a to b.
func connectionTo(t *testing.T, a, b *process) *clientConn {
	t.Helper()
	for c := range a.peer(b.url).connections {
		return c
	}
	t.Fatal("there is no connection")
	return nil
}

func TestTimerRunsOnceAfterLastAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b := lonePair(t, fromMemory)
		time.Sleep(time.Second)
		c := connectionTo(t, a, b)
		var sweeps atomic.Int64
		c.mu.Lock()
		c.timer.Stop()
		c.timer = time.AfterFunc(idleTimeout, func() {
			sweeps.Add(1)
			c.sweep()
		})
		c.mu.Unlock()

		for _, pause := range []time.Duration{2 * sweepInterval, silenceTimeout, idleTimeout / 2} {
			const requests = 3
			for range requests {
				a.ask(b, time.Minute, "k").wantValues(t)
				time.Sleep(pause)
			}
			if got := sweeps.Swap(0); got != requests {
				t.Errorf("with pauses of %v, the timer ran %d times for %d requests, want once for each", pause, got, requests)
			}
		}
		time.Sleep(idleTimeout)
		if !c.isClosed() {
			t.Error("the unused connection is still open")
		}
	})
}

// A slowAsker takes several sweeps for each answer.
type slowAsker struct{ *asked }

func (s slowAsker) Answer(i int, answer *Answer) {
	time.Sleep(3 * sweepInterval)
	s.asked.Answer(i, answer)
}

// The last sweep runs after the answer has arrived, and before its reader decides whether to go on reading.
// If no goroutine read then, a peer could close the connection unnoticed, and the next request would fail.
func TestIdleConnectionIsReadAfterLastSweep(t *testing.T) {
	for name, lone := range map[string]bool{"reading goroutine": false, "lone caller": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, b := lonePair(t, fromMemory)
				q := newAsked("k")
				q.Asker, q.Reads = slowAsker{q}, lone
				a.Ask(b.url, &q.Query)
				q.Receive(t.Context())
				<-q.done
				q.wantValues(t)
				time.Sleep(time.Second)

				c := connectionTo(t, a, b)
				c.mu.Lock()
				reader := c.reader
				c.mu.Unlock()
				if reader != readingGoroutine {
					t.Errorf("reader = %d, want the reading goroutine", reader)
				}
				a.ask(b, time.Minute, "k").wantValues(t)
			})
		})
	}
}
