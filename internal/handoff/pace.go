package handoff

import (
	"time"

	"github.com/peercache/peercache/internal/base/clock"
)

// This file slows a handoff down, so that it does not delay Gets.
//
// After a ring change, a background sweep passes over the caches and sends entries to their new
// owners. At full speed that occupies the CPUs of both processes, and Gets have to wait. The sweep
// is therefore paced: its entries go in small batches, with a cooldown after each. Pacing causes no
// extra loads, because a new owner that needs an entry early asks the previous owner for it.

const (
	// A paced batch for a nearby peer is 1/pacedDivisor of a full batch.
	pacedDivisor = 8

	// cooldownFactor is the ratio of a cooldown to the time spent processing the batch before it.
	cooldownFactor = 4
)

const (
	// maxCooldown limits a single cooldown. A cooldown also delays new replicas that are queued
	// behind the sweep's entries, and a leave that begins meanwhile.
	maxCooldown = 50 * time.Millisecond

	// maxPacingTime is how long a sweep is paced. The rest of a large cache then moves at full
	// speed, so that it arrives while new owners still ask the previous ones (see ring.Grace).
	maxPacingTime = 20 * time.Second
)

// isPacedLocked reports whether a batch should be paced.
func (m *Mover) isPacedLocked(batch []*queuedEntry) bool {
	now := clock.Now()
	return batch[0].foundBySweep &&
		m.leave == nil && // a leaving process has little time
		now >= m.unpacedUntil && // no peer is waiting for this process to free memory (room.go)
		now < clock.After(m.sweepBegan, maxPacingTime)
}

// pacedSize returns the size of a paced batch, given the size of a full one in entries or in bytes.
// The size grows with each millisecond of round-trip time, up to a full batch. The outbox waits for
// each answer, so with a distant peer it is idle for long enough anyway.
func pacedSize(full int, roundTrip time.Duration) int {
	return full / pacedDivisor * int(min(1+roundTrip/time.Millisecond, time.Duration(pacedDivisor)))
}

// cooldownAfter returns how long to sleep after a paced batch. took is the duration of the batch's
// request, of which the time on the network does not count.
func cooldownAfter(took, roundTrip time.Duration) time.Duration {
	return min(cooldownFactor*max(took-roundTrip, 0), maxCooldown)
}
