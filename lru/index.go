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
func (x *index) add(hash uint32, r ref) {
	slots := x.slots()
	if (x.n+1)*maxLoadDen > len(slots)*maxLoadNum {
		size := len(slots) + len(slots)/4
		if len(slots) < doubleUntil {
			size = max(2*len(slots), minSlots)
		}
		slots = x.resize(size)
	}
	x.n++
	atomic.StoreUint64(emptySlot(slots, hash), uint64(hash)<<32|uint64(r))
}

func emptySlot(slots []uint64, hash uint32) *uint64 {
	i := home(hash, len(slots))
	for slots[i] != 0 {
		i = next(i, len(slots))
	}
	return &slots[i]
}

// remove deletes the node at r, which must be in the table. It moves later words up where
// their probes allow it (backward-shift deletion). So no probe ends too early, and the
// table needs no tombstones.
func (x *index) remove(hash uint32, r ref) {
	slots := x.slots()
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
	x.n--
	if len(slots) > doubleUntil && x.n < len(slots)/4 {
		x.resize(len(slots) / 2)
	}
}

// resize replaces the table and returns the new one.
func (x *index) resize(size int) []uint64 {
	slots := make([]uint64, size)
	for _, word := range x.slots() {
		if word != 0 {
			*emptySlot(slots, uint32(word>>32)) = word
		}
	}
	x.table.store(slots)
	return slots
}

func (x *index) clear() {
	x.table.store(nil)
	x.n = 0
}
