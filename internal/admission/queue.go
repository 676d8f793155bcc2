package admission

import (
	"container/list"
	"iter"
	"slices"
)

const (
	// MaxQueuedKeys bounds the memory of a queue, to some tens of megabytes. Most queues are kept far shorter by overload.go,
	// which needs a moment to find out how long loads take.
	MaxQueuedKeys = 1 << 16

	// maxCountedKeys is how many keys of one batch count against MaxQueuedKeys at most, so that one GetMany, however long, leaves
	// room for other callers.
	maxCountedKeys = MaxQueuedKeys / 4
)

// weightOf returns as how many keys a load counts against MaxQueuedKeys: one for each KiB of its key.
func weightOf(l Load) int { return max((len(l.Key())+1023)/1024, 1) }

// A queue holds the batches of one cache that wait for permits: for each depth, in the order in which they began to wait.
// The zero value is empty.
type queue struct {
	levels      []*level // by depth; the last one is not empty
	keys        int      // of all batches
	countedKeys int      // see maxCountedKeys
}

type level struct {
	batches list.List // of *Batch
	work    work      // of all batches
}

// work is what some batches ask of the loader.
type work struct {
	callers int // batches
	keys    int
	weight  int // of the keys

	// A batch needs calls of its own, or has keys that can share a call with those of other batches.
	calls, mergeableKeys int
}

func (w work) plus(other work, sign int) work {
	return work{
		callers: w.callers + sign*other.callers, keys: w.keys + sign*other.keys, weight: w.weight + sign*other.weight,
		calls: w.calls + sign*other.calls, mergeableKeys: w.mergeableKeys + sign*other.mergeableKeys,
	}
}

func (q *queue) isEmpty() bool { return len(q.levels) == 0 }

func (q *queue) isFull() bool { return q.countedKeys >= MaxQueuedKeys }

// outermost returns the work of the batches of depth 0.
func (q *queue) outermost() work {
	if q.isEmpty() {
		return work{}
	}
	return q.levels[0].work
}

// push adds a batch behind the others of its depth.
func (q *queue) push(b *Batch, w work) {
	for len(q.levels) <= b.depth {
		q.levels = append(q.levels, new(level))
	}
	b.element, b.work = q.levels[b.depth].batches.PushBack(b), w
	q.count(b, 1)
}

// update notes that a batch has lost some of its loads.
func (q *queue) update(b *Batch, w work) {
	q.count(b, -1)
	b.work = w
	q.count(b, 1)
}

func (q *queue) remove(b *Batch) {
	q.count(b, -1)
	q.levels[b.depth].batches.Remove(b.element)
	b.element = nil
	for !q.isEmpty() && q.levels[len(q.levels)-1].batches.Len() == 0 {
		q.levels = q.levels[:len(q.levels)-1]
	}
}

func (q *queue) count(b *Batch, sign int) {
	l := q.levels[b.depth]
	l.work = l.work.plus(b.work, sign)
	q.keys += sign * b.work.keys
	q.countedKeys += sign * min(b.work.weight, maxCountedKeys)
}

// head returns the first batch of a depth, or nil.
func (q *queue) head(depth int) *Batch {
	if depth >= len(q.levels) || q.levels[depth].batches.Len() == 0 {
		return nil
	}
	return q.levels[depth].batches.Front().Value.(*Batch)
}

// heads iterates over the first batch of each depth, the deepest first.
func (q *queue) heads(yield func(*Batch) bool) {
	for depth := range slices.Backward(q.levels) {
		if b := q.head(depth); b != nil && !yield(b) {
			return
		}
	}
}

// all iterates over all batches, those of one depth in their order. The body of the loop must not change the queue.
func (q *queue) all() iter.Seq[*Batch] {
	return func(yield func(*Batch) bool) {
		for _, l := range q.levels {
			for e := l.batches.Front(); e != nil; e = e.Next() {
				if !yield(e.Value.(*Batch)) {
					return
				}
			}
		}
	}
}
