package invalidation

import (
	"time"

	"github.com/peercache/peercache/internal/base/clock"
)

// This file decides which cached values a process still trusts during and after a cut-off: a time in
// which it has lost contact with all its peers (isolation.go), and so may miss their Removes.
//
// A value that such a Remove may have missed is "in doubt". It is reloaded before it is served, and
// is never given to a peer. If the reload fails, the process serves the value to its own callers for
// a few seconds before it tries again (the reload backoff). The process may be the last survivor of
// the cluster, and must not turn its doubt into an outage.
//
// Each value records the [Epoch] in which its load began, which serves as a coarse timestamp. The
// epoch decides whether the value is in doubt:
//
//   - During a cut-off, all values that are older than a few seconds are in doubt.
//   - If the cut-off ends because the process has caught up with one of the peers that it lost, the
//     doubts from this cut-off end too.
//   - If it ends in any other way, all values from before its end stay in doubt, until the process
//     does catch up with a lost peer. A new peer knows nothing of the missed Removes, and neither a
//     Leave nor the proof that a peer is dead delivers them.
//
// Cached errors can be in doubt too, and so is a value that a loader computed from a value in doubt.
// A long CopyTTL does not exempt a local copy from these rules. Nor does a reload backoff extend a
// copy's life: once CopyTTL is over, a Get fails if its load fails. A value that the process loads
// in place of an unreachable owner counts as such a copy, unless the process is the key's stand-in.
//
// Epochs wrap around after 36 hours of cut-offs or reload backoffs. A value that was neither reloaded
// nor expired in all that time may then look recent. That can happen even to a value that is being
// read, if its cache has no loader.
//
// A process considers itself cut off only if it has lost contact with all its peers, and they may
// still be alive (isolation.go). In the following cases it misjudges that, and keeps serving
// removed values:
//
//   - It has no peers to lose, for example because it started during the partition.
//   - Its peers look dead, because a firewall rejects its connections to both of their ports, and
//     blocks its UDP pings.
//   - It still reaches its peers, although they have dropped it. That happens if a firewall allows
//     outgoing TCP, but blocks all UDP and all incoming traffic.
//   - It meets another process that was cut off. Both believe that they are back in the cluster,
//     until one of them reaches the rest.
//
// An alternative to doubting values would be to empty the caches when a cut-off ends. But the last
// survivor of a crash would then lose all its values as soon as a new process started, even during an
// outage of the origin.

const (
	// During a cut-off, a new epoch begins every epochTime, and the process trusts the values of the
	// last trustedEpochs. It thus serves a value for 8 to 10 seconds from the start of its load, well
	// within the promised 15 seconds. Shorter epochs would wrap around sooner than after 36 hours.
	epochTime     = 2 * time.Second
	trustedEpochs = 5

	// retryEpochs is the length of the backoff after a reload that failed without timing out. It
	// comes to 2 to 4 seconds.
	retryEpochs = 2
)

// HasDoubts reports whether any value may be in doubt.
func (f *Fence) HasDoubts() bool { return f.hasDoubts.Load() }

// IsCutOff reports whether the process knows that it is cut off from all its peers.
func (f *Fence) IsCutOff() bool { return f.cutOff.Load() }

// IsInDoubt reports whether a value whose load began in the given epoch is in doubt.
func (f *Fence) IsInDoubt(loaded Epoch) bool {
	// Read cutOff before doubtsBefore. endCutOffLocked writes them in the opposite order, so a value
	// cannot pass both checks while a cut-off is ending.
	if f.cutOff.Load() && !f.IsRecent(loaded) {
		return true
	}
	// Compare ages rather than epochs, because loaded is only known modulo 2^16.
	before, now := f.doubtsBefore.Load(), f.numPauses.Load()+f.doubtEpochs.Load()
	return before != 0 && int64(Epoch(now)-loaded) > now-before
}

// IsRecent reports whether e is one of the last trustedEpochs. A reload backoff lasts for as long as
// its epoch is recent.
func (f *Fence) IsRecent(e Epoch) bool { return f.Epoch()-e < trustedEpochs }

// BeginReloadBackoff is called when the reload of a value in doubt has failed. It returns an epoch
// for the value, which may then be served without another reload for as long as IsRecent accepts that
// epoch. The backoff normally lasts for retryEpochs. If the reload timed out, so that its callers
// waited in vain, it lasts for the full trustedEpochs.
//
// ok is false if the process has left the cluster, because no timer would then end the backoff.
func (f *Fence) BeginReloadBackoff(timedOut bool) (_ Epoch, ok bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := clock.Now()
	if !f.cutOff.Load() {
		// Outside a cut-off, epochs do not advance with time. Make them advance until the backoff ends.
		if f.epochAt >= f.backoffUntil {
			f.epochAt = now // they were standing still, so time the current epoch from now
		}
		f.backoffUntil = clock.After(now, trustedEpochs*epochTime)
	}
	// Shorten the backoff by backdating the epoch, but never to before the last pause.
	age := min(trustedEpochs-retryEpochs, f.doubtEpochs.Load()-f.doubtEpochsAtPause.Load())
	if timedOut {
		age = 0
	}
	return f.Epoch() - Epoch(age), !f.stopped
}

// EpochOfReceived returns the epoch for a value that a peer has just pushed or set. The age of that
// value is unknown, so it gets the oldest epoch that no earlier cut-off has left in doubt.
func (f *Fence) EpochOfReceived() Epoch { return Epoch(f.doubtsBefore.Load()) }

// Older returns the older of two epochs, allowing for wraparound.
func (f *Fence) Older(a, b Epoch) Epoch {
	if now := f.Epoch(); now-a < now-b {
		return b
	}
	return a
}

// beginCutOff starts a cut-off, and reports whether it did. It does nothing during a cut-off, or
// after stop.
//
// The caller passes earlierDoubts to noteCaughtUp later. It stands for the doubts that remain from
// earlier cut-offs, which catching up with the peers that were lost this time does not resolve.
func (f *Fence) beginCutOff() (earlierDoubts int64, begins bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.stopped || f.cutOff.Load() {
		return 0, false
	}
	f.beginEpochsLocked(trustedEpochs) // values of the current epoch may be of any age: doubt them all
	f.cutOff.Store(true)
	f.hasDoubts.Store(true)
	return f.doubtsBefore.Load(), true
}

// endCutOff ends a cut-off although the process has not caught up with a lost peer, so all its
// current values stay in doubt. It reports whether there was a cut-off to end.
func (f *Fence) endCutOff() (ends bool) {
	if !f.cutOff.Load() {
		return false
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.endCutOffLocked()
}

func (f *Fence) endCutOffLocked() (ends bool) {
	if !f.cutOff.Load() {
		return false
	}
	f.beginEpochsLocked(trustedEpochs) // this also ends all reload backoffs
	f.doubtsBefore.Store(f.numPauses.Load() + f.doubtEpochs.Load())
	f.cutOff.Store(false)
	return true
}

// noteCaughtUp clears the doubts from the last cut-off, because the process has caught up with a peer
// that it lost then. If that cut-off is still going on, noteCaughtUp ends it and returns true.
// earlierDoubts is the result of its beginCutOff.
func (f *Fence) noteCaughtUp(earlierDoubts int64) (wasCutOff bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.doubtsBefore.Store(earlierDoubts)
	f.hasDoubts.Store(earlierDoubts != 0)
	return f.cutOff.Swap(false)
}

// beginEpochsLocked advances the epoch by at least n. It skips the epochs below trustedEpochs, even
// after a wraparound: values from peers normally have epoch 0, and would look recent during those.
func (f *Fence) beginEpochsLocked(n int64) {
	if next := f.Epoch() + Epoch(n); next < trustedEpochs {
		n += int64(trustedEpochs - next)
	}
	f.doubtEpochs.Add(n)
	f.epochAt = clock.Now()
}
