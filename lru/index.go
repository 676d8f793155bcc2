package lru

import "sync/atomic"

// This file finds the node of a key with an open-addressing hash table. It has one word for
// each entry, with the hash and the ref, and probes linearly. A probe compares hashes
// within the table, eight words to a cache line. Nearly all misses end there, without
// reading a node.

const (
	minSlots = 8

	// A table is at most four fifths full. Beyond that, probes get long; at that load they
	// read 3 words for a hit and 13 for a miss.
	//
	// It grows by a quarter, and to twice its size while it is small. So at least 0.64 of
	// the words are in use after it has grown, and an entry takes 10 to 12.5 bytes.
	// Doubling a large table would leave it half empty.
	maxLoadNum, maxLoadDen = 4, 5
	doubleUntil            = 1024

	// resizeStep is how many slots one add or remove copies to a new table, which takes about
	// 0.1 ms.
	resizeStep = 4096
)

type index struct {
	table shared[uint64]
	n     int
}

// slots returns the table: in each slot hash<<32 | ref, or 0 if it is empty.
func (x *index) slots() []uint64 { return x.table.load() }

// home returns the slot at which the probe for a hash starts. It scales the hash to the
// length of the table, which can therefore be any number.
func home(hash uint32, slots int) int {
	return int(uint64(hash) * uint64(slots) >> 32)
}

func next(i, slots int) int {
	if i++; i == slots {
		return 0
	}
	return i
}

// first returns a node with this hash, or 0 if there is none. Another key has the same hash once in
// four billion entries.
func first(slots []uint64, hash uint32) ref {
	if len(slots) == 0 {
		return 0
	}
	for i := home(hash, len(slots)); ; i = next(i, len(slots)) {
		if word := atomic.LoadUint64(&slots[i]); word == 0 || uint32(word>>32) == hash {
			return ref(word)
		}
	}
}

// add inserts the node at r under this hash. The node must not be in the table yet.
func (x *index) add(hash uint32, r ref, to *successor) {
	// The table takes one more word for each step of the resize, so that begins early enough.
	if size := len(x.slots()); (x.n+1+size/resizeStep)*maxLoadDen > size*maxLoadNum {
		to.begin(grownSize(size))
	}
	x.continueResize(to)
	x.n++
	slots, word := x.slots(), uint64(hash)<<32|uint64(r)
	atomic.StoreUint64(emptySlot(slots, hash), word)
	if home(hash, len(slots)) < to.copied {
		*emptySlot(to.slots, hash) = word
	}
}

func grownSize(size int) int {
	if size < doubleUntil {
		return max(2*size, minSlots)
	}
	return size + size/4
}

func emptySlot(slots []uint64, hash uint32) *uint64 {
	i := home(hash, len(slots))
	for slots[i] != 0 {
		i = next(i, len(slots))
	}
	return &slots[i]
}

// remove deletes the node at r, which must be in the table.
func (x *index) remove(hash uint32, r ref, to *successor) {
	slots := x.slots()
	removeWord(slots, hash, r)
	if home(hash, len(slots)) < to.copied {
		removeWord(to.slots, hash, r)
	}
	x.n--
	if len(slots) > doubleUntil && x.n < len(slots)/4 {
		to.begin(len(slots) / 2)
	}
	x.continueResize(to)
}

// removeWord deletes a word, and moves later words up where their probes allow it
// (backward-shift deletion). So no probe ends too early, and the table needs no tombstones.
func removeWord(slots []uint64, hash uint32, r ref) {
	hole := home(hash, len(slots))
	for word := uint64(hash)<<32 | uint64(r); slots[hole] != word; {
		hole = next(hole, len(slots))
	}
	for i := next(hole, len(slots)); slots[i] != 0; i = next(i, len(slots)) {
		home := home(uint32(slots[i]>>32), len(slots))
		stays := hole < home && home <= i
		if i < hole {
			stays = hole < home || home <= i
		}
		if !stays {
			atomic.StoreUint64(&slots[hole], slots[i])
			hole = i
		}
	}
	atomic.StoreUint64(&slots[hole], 0)
}

func (x *index) clear() {
	x.table.store(nil)
	x.n = 0
}

// A successor is the table that is going to replace the table of an index. To copy a table
// of half a million words at once would stop the shard for over 20 ms. So each add and remove
// copies a part, and changes both tables meanwhile. Probes read only the old table, which
// stays complete. The zero value means that no resize is under way.
//
// It is not a field of the index, because the index lies in the one cache line that a hit reads.
type successor struct {
	slots  []uint64
	copied int // it has the words whose home in the old table is below this
}

// begin begins a resize, unless one is under way.
func (to *successor) begin(size int) {
	if to.slots == nil {
		to.slots = make([]uint64, size)
	}
}

// continueResize does one step of a resize that is under way. The last step replaces the table.
func (x *index) continueResize(to *successor) {
	if to.slots != nil {
		x.copyStep(to)
	}
}

func (x *index) copyStep(to *successor) {
	slots := x.slots()
	from, end := to.copied, min(to.copied+resizeStep, len(slots))
	// A word may lie behind end, up to the next empty slot. Unlike i, at does not wrap around. So
	// the distance from its home selects a word only once, even if the loop passes it twice.
	for at, i := from, from; len(slots) > 0 && (at < end || slots[i] != 0); at, i = at+1, next(i, len(slots)) {
		word := slots[i]
		hash := uint32(word >> 32)
		if h := home(hash, len(slots)); word != 0 && from <= h && h < end && h <= at && at-h < len(slots) {
			*emptySlot(to.slots, hash) = word
		}
	}
	to.copied = end
	if end == len(slots) {
		x.table.store(to.slots)
		*to = successor{}
	}
}
