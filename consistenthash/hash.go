package consistenthash

// This file computes well-mixed 64-bit numbers from names, keys and slots. Other files use
// them to choose owners.

import "github.com/zeebo/xxh3"

// Slots is the number of slots of a [Table]. A slot is a small part of a node's share even in
// a large cluster: 256 nodes have 256 slots each. Their first owners take 64 KiB, and
// so fit in a processor's cache.
const Slots = 1 << 16

var _ [Slots]struct{} = [1 << slotBits]struct{}{} // does not compile if the two constants disagree

const (
	slotBits = 16

	// nodeSeed makes the hashes of node IDs independent of those of keys. gamma spreads
	// counters over 64 bits before mix; it is 2^64 divided by the golden ratio, and odd.
	// Both are arbitrary, and must be the same in all processes.
	nodeSeed = 0x70656572_63616368
	gamma    = 0x9e3779b97f4a7c15
)

// Seed returns the seed for [Hash] of the cache with this name. Caches with different names
// place the same key on different nodes. So a key that is popular in all of them does not
// overload one node. Seed does not allocate.
func Seed(name string) uint64 { return xxh3.HashString(name) }

// Hash returns the hash of key with the given seed. It is XXH3 with 64 bits (Yann Collet,
// https://xxhash.com), the same on every machine. Hash does not allocate.
func Hash(seed uint64, key string) uint64 { return xxh3.HashStringSeed(key, seed) }

// Slot returns the slot of a key with the given hash: its top 16 bits, a number from 0 to
// [Slots]-1. The other bits are free for other uses.
func Slot(hash uint64) int { return int(hash >> (64 - slotBits)) }

// slotKey returns the number that represents a slot in scores.
func slotKey(slot int) uint64 { return mix(uint64(slot+1) * gamma) }

// mix is a bijection of 64-bit numbers in which every input bit affects every output bit.
// It is the finalizer of MurmurHash3 with the constants of David Stafford ("Better Bit
// Mixing", 2011, variant 13).
func mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}
