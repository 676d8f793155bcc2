package handoff

import (
	"context"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
)

// This file keeps nearly full caches from losing entries during a rollout.
//
// A rollout starts a new process, and stops an old one a moment later. The entries of the old
// process fit into the remaining ones only after those have handed some of their own to the new
// process. A full process that is still freeing memory in this way therefore asks the sender of
// entries to wait, instead of dropping or evicting any
// (TestFullCachesSurviveRolloutWithSlowNewProcess).
//
// A leaving sender waits for at most half of the time that it has to leave, and less if the peer
// frees nothing for roomWaitTimeout. It accepts no entries itself, so it cannot be part of a cycle
// of waiting processes.
//
// A sender that stays in the cluster waits only if the cache has no replicas, because a change of
// node weights would otherwise lose entries. With replicas, the processes send each other new
// replicas, and each would wait for the other
// (TestProcessThatStaysWaitsForRoomOnlyWithoutReplicas).
//
// A cache with replicas that is over three-quarters full needs two seconds between the
// join and the leave. Without that pause, one that is 90% full loses 2–4% of its entries.

const (
	// roomWaitTimeout is how long a process counts as freeing memory after it last did so. It is
	// also the longest that one batch waits for room. In a cache without replicas, two full
	// processes may wait for each other that long. With 2 seconds, a rollout on a machine that was
	// short of CPU time lost up to 8% of the entries.
	roomWaitTimeout = 5 * time.Second

	// roomRetryDelay is the delay before a batch that is waiting for room is sent again. In that
	// time the peer hands off a few full batches.
	roomRetryDelay = 50 * time.Millisecond
)

// ExpectsRoom reports whether this process will soon have more room, because it is handing off
// entries that it will then give up. Call it when incoming entries do not fit. If it returns true,
// it also runs the handoff at full speed for a while (see pace.go), because a peer now waits for it.
func (m *Mover) ExpectsRoom() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := clock.Now()
	hasWork := func(o *outbox) bool {
		return !o.slotsToSweep.isEmpty() || // a sweep over the caches is due
			!o.slotsInSweep.isEmpty() || // a sweep is running
			o.declines.cancelWatch != nil // entries that the peer declined will be retried
	}
	if now >= m.freeingUntil || !m.anyLocked(hasWork) {
		return false
	}
	m.unpacedUntil = clock.After(now, roomWaitTimeout)
	return true
}

// noteFreeingLocked records that this process has just given up entries, or is about to.
func (m *Mover) noteFreeingLocked() { m.freeingUntil = clock.After(clock.Now(), roomWaitTimeout) }

// awaitRoomAtPeer sleeps before a batch is resent to a peer that asked this process to wait. That
// answer counts as progress for a leave. awaitRoomAtPeer returns false if ctx has ended.
func (m *Mover) awaitRoomAtPeer(ctx context.Context) bool {
	m.noteProgress()
	return sleep(ctx, roomRetryDelay)
}

// canWaitForRoomLocked reports whether the peer may ask a batch to wait for room. firstSent is the
// time of the batch's first attempt. Only the bulk transfers of a sweep ever wait.
func (m *Mover) canWaitForRoomLocked(batch []*queuedEntry, firstSent int64) bool {
	now := clock.Now()
	switch {
	case !anyFoundBySweep(batch) || now >= clock.After(firstSent, roomWaitTimeout):
		return false
	case m.leave != nil:
		return now < m.leave.roomWaitDeadline
	}
	return batch[0].cache.Replicas() == 0
}
