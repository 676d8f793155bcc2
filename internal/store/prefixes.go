package store

import (
	"slices"
	"strings"
)

// prefixes is a set of removed prefixes that wait for a sweep (memory.go), sorted by their text. A set is immutable, so
// that readers need no lock.
type prefixes struct {
	all  []prefix
	last uint64 // the highest number in all
	size int    // the memory of all
}

// prefixOverhead is the memory of a pending prefix, or of its tombstone, beside the text.
const prefixOverhead = 48

type prefix struct {
	text   string
	number uint64 // of its removal: a later removal has a higher number, and the first has 1
	parent int    // index of the longest other prefix that this one begins with, -1 if there is none
}

// with returns a set that also has a newly removed prefix. It leaves out the prefixes that begin with the new one,
// because the new one matches all their keys. So if two prefixes of a set match a key, the longer one was removed later.
// ps may be nil.
func (ps *prefixes) with(text string, number uint64) *prefixes {
	var all []prefix
	if ps != nil {
		all = ps.all
	}
	from := countBelow(all, text)
	to := from
	for to < len(all) && strings.HasPrefix(all[to].text, text) {
		to++
	}
	return newPrefixes(slices.Concat(all[:from], []prefix{{text: text, number: number}}, all[to:]))
}

// after returns the set of the prefixes whose numbers are higher than number, or nil if there are none.
func (ps *prefixes) after(number uint64) *prefixes {
	if ps.last <= number {
		return nil
	}
	return newPrefixes(slices.DeleteFunc(slices.Clone(ps.all), func(p prefix) bool { return p.number <= number }))
}

// newPrefixes returns the set of prefixes that are sorted already. It sets their parents.
func newPrefixes(all []prefix) *prefixes {
	ps := &prefixes{all: all}
	for i := range all {
		all[i].parent = ps.longest(all[i].text, i-1)
		ps.last = max(ps.last, all[i].number)
		ps.size += prefixOverhead + len(all[i].text)
	}
	return ps
}

// bytes returns the memory of the set. ps may be nil.
func (ps *prefixes) bytes() int {
	if ps == nil {
		return 0
	}
	return ps.size
}

// latest returns the number of the latest removal of a prefix that a key begins with, or 0 if there is none. ps may be
// nil.
func (ps *prefixes) latest(key string) uint64 {
	if ps == nil {
		return 0
	}
	i := countBelow(ps.all, key)
	if i == len(ps.all) || ps.all[i].text != key {
		i = ps.longest(key, i-1)
	}
	if i < 0 {
		return 0
	}
	return ps.all[i].number
}

// longest returns the index of the longest prefix that a key begins with, or -1 if there is none. i is the index of the
// last prefix that is sorted before the key.
//
// Only that prefix and its chain of parents can match: whatever is sorted between a prefix of the key and the key itself
// begins with that prefix too. For example, with "a", "ab" and "abc", the search for "abd" tries "abc" and then finds
// "ab".
func (ps *prefixes) longest(key string, i int) int {
	for i >= 0 && !strings.HasPrefix(key, ps.all[i].text) {
		i = ps.all[i].parent
	}
	return i
}

// countBelow returns how many prefixes are sorted before a key. It does not use slices.BinarySearchFunc, because the key
// would escape to the heap, and a hit could allocate.
func countBelow(all []prefix, key string) int {
	low, high := 0, len(all)
	for low < high {
		if mid := (low + high) / 2; all[mid].text < key {
			low = mid + 1
		} else {
			high = mid
		}
	}
	return low
}
