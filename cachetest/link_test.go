package cachetest

import (
	"errors"
	"net"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// The tests of this file draw random numbers. Their bounds are ten standard deviations or more
// from the expected values.

func setLink(h *host, to link) {
	h.net.changeLink(h, func(l *link) { *l = to })
}

// exchange sends n packets at once. It returns the numbers of those that arrive, in the order of
// their arrival, and how long each took.
func exchange(t *testing.T, from, to net.PacketConn, n int) (numbers []int, took []time.Duration) {
	t.Helper()
	start := time.Now()
	for i := range n {
		send(t, from, to, string([]byte{byte(i >> 8), byte(i)}))
	}
	_ = to.SetReadDeadline(start.Add(time.Minute))
	for b := make([]byte, 2); ; {
		if _, _, err := to.ReadFrom(b); errors.Is(err, os.ErrDeadlineExceeded) {
			return numbers, took
		} else if err != nil {
			t.Fatal(err)
		}
		numbers, took = append(numbers, int(b[0])<<8|int(b[1])), append(took, time.Since(start))
	}
}

func TestJitterReordersPacketsWithinItsBound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, hosts := newHosts(t, 2)
		a, b := listenPacket(t, hosts[0]), listenPacket(t, hosts[1])
		setLink(hosts[0], link{delay: time.Second, jitter: time.Second})
		for _, ends := range [][2]net.PacketConn{{a, b}, {b, a}} {
			numbers, took := exchange(t, ends[0], ends[1], 1000)
			if len(numbers) != 1000 || slices.IsSorted(numbers) {
				t.Fatalf("%d packets arrived, in order: %t, want 1,000 out of order", len(numbers), slices.IsSorted(numbers))
			}
			const tenth = 100 * time.Millisecond
			if first, last := took[0], took[999]; first < 10*tenth || first > 11*tenth || last < 19*tenth || last > 20*tenth {
				t.Errorf("packets took from %v to %v, want from 1s to 2s", first, last)
			}
		}
	})
}

func TestConnectionKeepsOrderUnderJitterAndLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, hosts := newHosts(t, 2)
		setLink(hosts[0], link{jitter: time.Second, loss: 0.3})
		a, b := connect(t, hosts[0], hosts[1])
		const text = "each letter of this text is a write of its own"
		for i := range text {
			write(t, a, text[i:i+1])
		}
		wantRead(t, b, text)
	})
}

func TestLossDropsItsShareOfPackets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, hosts := newHosts(t, 3)
		lossy, b, c := listenPacket(t, hosts[0]), listenPacket(t, hosts[1]), listenPacket(t, hosts[2])
		setLink(hosts[0], link{loss: 0.25})
		for name, tt := range map[string]struct {
			from, to    net.PacketConn
			least, most int
		}{
			"from the host":  {lossy, b, 610, 890},
			"to the host":    {b, lossy, 610, 890},
			"to itself":      {lossy, lossy, 1000, 1000},
			"between others": {b, c, 1000, 1000},
		} {
			if got, _ := exchange(t, tt.from, tt.to, 1000); len(got) < tt.least || len(got) > tt.most {
				t.Errorf("%s: %d of 1,000 packets arrived, want %d to %d", name, len(got), tt.least, tt.most)
			}
		}
	})
}

func TestLossDelaysWritesAndDialsAsTCPDoes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, hosts := newHosts(t, 2)
		setLink(hosts[0], link{loss: 0.6})
		dials, writes := map[time.Duration]bool{}, map[time.Duration]bool{}
		for range 4000 { // the rarest time has a chance of 3 %
			start := time.Now()
			a, b := connect(t, hosts[0], hosts[1])
			dials[time.Since(start)] = true
			start = time.Now()
			write(t, a, "x")
			wantRead(t, b, "x")
			writes[time.Since(start)] = true
			_, _ = a.Close(), b.Close()
		}
		for _, timeouts := range []time.Duration{0, 1, 3, 7, 15, 31, 63} {
			if dial, write := timeouts*time.Second, timeouts*200*time.Millisecond; !dials[dial] || !writes[write] {
				t.Errorf("a dial took %v: %t, a write took %v: %t, want both", dial, dials[dial], write, writes[write])
			}
		}
		if len(dials) != 7 || len(writes) != 7 {
			t.Errorf("dials took %v and writes %v, want seven different times each", dials, writes)
		}
	})
}

func TestTotalLossHoldsWritesUntilItEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, hosts := newHosts(t, 2)
		a, b := connect(t, hosts[0], hosts[1])
		setLink(hosts[1], link{loss: 1})
		time.AfterFunc(time.Hour, func() { setLink(hosts[1], link{}) })
		start := time.Now()
		write(t, a, "held")
		wantRead(t, b, "held")
		if got := time.Since(start); got != time.Hour {
			t.Errorf("arrived after %v, want 1h", got)
		}
	})
}

func TestAllSetsPresentAndLaterNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewCluster(t, 2)
		c.Delay(All, time.Millisecond)
		c.Jitter(All, 2*time.Millisecond)
		c.Lose(All, 0.01)
		c.Lose(1, 0.02)
		c.Add()
		for i, loss := range []float64{0.01, 0.02, 0.01} {
			if got, want := c.member(i).host.link, (link{time.Millisecond, 2 * time.Millisecond, loss}); got != want {
				t.Errorf("node %d has the link %+v, want %+v", i, got, want)
			}
		}
	})
}
