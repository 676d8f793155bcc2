package lru

import "github.com/peercache/peercache/internal/base/lruhook"

// This file is one shard: a slab that stores the nodes, an index that finds them, and
// queues that order them. A shard counts its own bytes but does not know the budgets: a
// method returns the space that it frees, and the caller releases it. The choice of the
// entry to evict is in policy.go.

// sweepSteps is how many nodes each Set checks for expiry. It must be larger than one, the
// number of entries that a Set can add. Otherwise the sweep would never get through all
// nodes.
const sweepSteps = 3

type shard[V any] struct {
	// A Get reads one cache line of the shard, up to slab.directory, and writes none. The
	// first shard may begin at a line, as in large slices, or 8 bytes after it, behind the
	// word that the allocator puts before smaller ones (TestHitReadsOneCacheLine).
	mu    guard // guards the fields below; see read.go for those that a Get reads without it
	index index
	slab  slab[V]

	nextIndex successor // while the index is being resized

	queues [queues]queue
	policy policy
	member *member // of the cache in its Pool; nil without one

	sweepAt ref    // the next node for the sweep
	stamp   uint32 // counts the values stored
	removed [causes]int64

	// pending has the entries to pass to OnDeparture once the mutex is unlocked. It stays
	// nil without OnDeparture.
	pending     []notification[V]
	hasCallback bool

	hooks *lruhook.Hooks // nil unless the cache belongs to a store

	// Pads the shard to nine lines. The next shard's mutex is then on another line, and the
	// mutexes of many shards are not all in the same few sets of the processor's cache.
	_ [16]byte
}

// A notification is a call of OnDeparture that is still to be made.
type notification[V any] struct {
	key   string
	v     V
	cause Cause

	ofOtherCache func() // if it is set, it makes the call instead, for an entry of another cache of the pool
}

// findLocked returns the node of key, or 0 if there is none.
func (s *shard[V]) findLocked(hash uint32, key string) ref {
	r, _ := s.find(s.mu.version.Load(), hash, key)
	return r
}

// putLocked stores v in the node at r, or in a new one if r is 0. A replaced entry keeps
// its place in its queue, unless its priority changes or it is protected. The caller has reserved the bytes.
func (s *shard[V]) putLocked(r ref, hash uint32, key string, v V, bytes int64, t Terms) {
	if r != 0 {
		s.noteRemovalLocked(r, Replaced)
		s.updateLocked(r, v, bytes, t)
	} else {
		s.mu.change()
		r = s.slab.add(key)
		n := s.slab.node(r)
		n.bytes, n.hash = uint32(bytes), hash
		s.storeLocked(n, v, t.Expires)
		s.index.add(hash, r, &s.nextIndex)
		s.pushLocked(firstQueue(t.Minor), r)
	}
	if t.Protected && !t.Minor {
		s.protectLocked(r)
	}
}

func (s *shard[V]) storeLocked(n *node[V], v V, expires int64) {
	setValue(n, v, s.slab.pointers)
	if n.expires.Load() != expires {
		n.expires.Store(expires)
	}
	s.stamp++
	n.stamp = s.stamp
}

func firstQueue(minor bool) queueID {
	if minor {
		return minorQueue
	}
	return smallQueue
}

// updateLocked changes the entry at r and leaves it at its place in its queue. If its
// priority changes, it starts in the other queue like a new entry.
func (s *shard[V]) updateLocked(r ref, v V, bytes int64, t Terms) {
	n := s.slab.node(r)
	s.queues[n.queue()].bytes += bytes - int64(n.bytes)
	n.bytes = uint32(bytes)
	s.mu.change()
	s.storeLocked(n, v, t.Expires)
	if t.Minor != (n.queue() == minorQueue) {
		n.setUses(0)
		s.moveLocked(firstQueue(t.Minor), r)
	}
}

// removeLocked removes the entry at r and returns the space that it used. The uses of an
// expired major entry are added to the sketch, because its key is likely to be loaded again.
func (s *shard[V]) removeLocked(r ref, cause Cause) space {
	s.noteRemovalLocked(r, cause)
	n := s.slab.node(r)
	if cause == Expired && n.queue() != minorQueue {
		s.policy.sketch.add(n.hash, n.uses())
	}
	freed := s.chargedLocked(r)
	s.unlinkLocked(r)
	s.mu.change()
	s.index.remove(n.hash, r, &s.nextIndex)
	s.slab.free(r)
	return freed
}

// noteRemovalLocked counts the removal of the entry at r and schedules its notification.
func (s *shard[V]) noteRemovalLocked(r ref, cause Cause) {
	s.removed[cause]++
	if s.hasCallback {
		s.pending = append(s.pending, notification[V]{key: s.slab.key(r), v: s.slab.node(r).v, cause: cause})
	}
}

// chargedLocked returns the space that the entry at r uses, none if r is 0.
func (s *shard[V]) chargedLocked(r ref) space {
	if r == 0 {
		return space{}
	}
	n := s.slab.node(r)
	return spaceFor(int64(n.bytes), n.queue() == minorQueue)
}

func (s *shard[V]) termsLocked(r ref) Terms {
	n := s.slab.node(r)
	return Terms{
		Size:      int64(n.bytes) - int64(s.slab.keyBytes(r)) - Overhead,
		Expires:   n.expires.Load(),
		Minor:     n.queue() == minorQueue,
		Protected: n.queue() == protectedQueue,
	}
}

// sweepLocked checks the next few nodes, removes those that have expired and returns the
// space that they used. It goes through the slab and not through a queue: at the end of a
// queue, a single entry with a long TTL and no uses would stop it.
func (s *shard[V]) sweepLocked(now int64) space {
	var freed space
	at, end := s.sweepAt, ref(len(s.slab.pages))<<pageShift
	for range sweepSteps {
		if at >= end {
			at = 1 << pageShift
		}
		if at >= end {
			break
		}
		nodes := s.slab.pages[at>>pageShift].nodes.Load()
		if nodes == nil { // one step for the whole page, because there may be many of these
			at = (at>>pageShift + 1) << pageShift
			continue
		}
		if nodes[at&slotMask].expired(now) && s.slab.lookup(at) != nil { // free nodes keep their expiry
			freed = freed.plus(s.removeLocked(at, Expired))
			end = ref(len(s.slab.pages)) << pageShift // the slab may have shrunk
		}
		if at++; at&slotMask == pageNodes {
			at = (at>>pageShift + 1) << pageShift
		}
	}
	s.sweepAt = at
	return freed
}

// clearLocked removes all entries and resets the policy. It returns the space that was
// used, and the entries, which the caller may read without the mutex. It schedules no notifications.
func (s *shard[V]) clearLocked() (freed space, cleared *slab[V]) {
	n := 0
	for id := range s.queues {
		q := &s.queues[id]
		freed = freed.plus(spaceFor(q.bytes, queueID(id) == minorQueue))
		n += q.n
	}
	s.removed[Cleared] += int64(n)
	s.mu.change()
	s.index.clear()
	s.nextIndex = successor{}
	cleared = &slab[V]{pages: s.slab.pages, infos: s.slab.infos}
	s.slab.clear()
	s.queues = [queues]queue{}
	s.policy = policy{}
	s.sweepAt = 0
	return freed, cleared
}

// takePendingLocked returns the pending notifications. The caller must send them after it
// has unlocked the shard.
func (s *shard[V]) takePendingLocked() []notification[V] {
	pending := s.pending
	s.pending = nil
	return pending
}
