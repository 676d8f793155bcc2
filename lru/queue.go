package lru

// This file has the FIFO queues of a shard: linked lists of nodes. A node enters at the
// start; the oldest one is at the end.

// A queueID says which queue of its shard a node is in.
type queueID uint8

const (
	smallQueue queueID = iota // new major entries
	mainQueue                 // major entries that were promoted
	minorQueue
	protectedQueue // the newest of the entries with Terms.Protected: see protected.go
	queues
)

type queue struct {
	newest, oldest ref
	n              int
	bytes          int64 // the sum of the entries' charges
}

// pushLocked makes the node at r the newest of a queue.
func (s *shard[V]) pushLocked(id queueID, r ref) {
	q, n := &s.queues[id], s.slab.node(r)
	n.older, n.newer = q.newest, 0
	n.setQueue(id)
	if q.newest != 0 {
		s.slab.node(q.newest).newer = r
	} else {
		q.oldest = r
	}
	q.newest = r
	q.n++
	q.bytes += int64(n.bytes)
}

// unlinkLocked removes the node at r from its queue.
func (s *shard[V]) unlinkLocked(r ref) {
	n := s.slab.node(r)
	q := &s.queues[n.queue()]
	if n.newer != 0 {
		s.slab.node(n.newer).older = n.older
	} else {
		q.newest = n.older
	}
	if n.older != 0 {
		s.slab.node(n.older).newer = n.newer
	} else {
		q.oldest = n.newer
	}
	q.n--
	q.bytes -= int64(n.bytes)
}

// moveLocked makes the node at r the newest of a queue, which may be its own.
func (s *shard[V]) moveLocked(id queueID, r ref) {
	s.unlinkLocked(r)
	s.pushLocked(id, r)
}

// oldestLocked returns the oldest node of a queue other than keep, or 0.
func (s *shard[V]) oldestLocked(id queueID, keep ref) ref {
	r := s.queues[id].oldest
	if r != 0 && r == keep {
		r = s.slab.node(r).newer
	}
	return r
}
