package cachetest

import (
	"math/rand/v2"
	"time"
)

const (
	// The time after which TCP sends lost data again, and a lost handshake. It
	// doubles with each further loss. Both are the values of Linux on a fast
	// network.
	dataTimeout, handshakeTimeout = 200 * time.Millisecond, time.Second

	// maxResends limits the losses in a row, so that a connection recovers
	// soon after Lose has ended. It is Linux's limit for a handshake.
	maxResends = 6
)

// A link holds the quality of one host's access to the network. It applies to
// all that the host sends or receives.
type link struct {
	delay  time.Duration
	jitter time.Duration // the largest random delay on top of delay
	loss   float64       // the share of packets that is lost
}

// A route is the links of a sender and a receiver. The zero route is perfect.
type route [2]link

// latency draws the time that one packet takes.
func (r route) latency() (d time.Duration) {
	for _, l := range r {
		d += l.delay
		if l.jitter > 0 {
			d += rand.N(l.jitter)
		}
	}
	return d
}

// loses draws whether one packet is lost.
func (r route) loses() bool {
	return rand.Float64() < r[0].loss || rand.Float64() < r[1].loss
}

// losesAll reports whether no packet arrives, however often it is sent.
func (r route) losesAll() bool { return r[0].loss == 1 || r[1].loss == 1 }

// transfer draws the time that one write to a connection takes.
func (r route) transfer() time.Duration {
	return r.latency() + resends(dataTimeout, r.loses)
}

// handshake draws the time that a dial takes: a packet in each direction.
func (r route) handshake() time.Duration {
	lost := func() bool { return r.loses() || r.loses() } //nolint:staticcheck // each call draws again
	return r.latency() + r.latency() + resends(handshakeTimeout, lost)
}

// resends returns the time that a sender waits until an attempt is not lost.
func resends(timeout time.Duration, lost func() bool) (d time.Duration) {
	for i := 0; i < maxResends && lost(); i++ {
		d += timeout << i
	}
	return d
}
