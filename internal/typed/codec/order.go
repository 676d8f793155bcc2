package codec

import (
	"hash/maphash"
	"reflect"
	"slices"
)

// How two lists are compared if their order does not matter. A query without ORDER BY, or a loop over a map, gives another
// order with each load.

// unordered compares two slices of the same length as multisets, like [comparer.value].
func (c *comparer) unordered(m encounter, a, b reflect.Value) bool {
	s, isTrial := m.shape, c.outer != nil
	if isTrial && c.unequalLists[m] {
		return false
	}
	candidates := make(map[uint64][]int, b.Len()) // the indexes in b that have no partner yet, by digest
	for j := range b.Len() {
		digest := contentDigest(s.elem, b.Index(j), wholeReach)
		candidates[digest] = append(candidates[digest], j)
	}
	var leftInA []int
	isTaken := make([]bool, b.Len())
	for i := range a.Len() {
		digest := contentDigest(s.elem, a.Index(i), wholeReach)
		others := candidates[digest]
		n := slices.IndexFunc(others, func(j int) bool { return len(others) == 1 || c.try(c.here(s.elem, a.Index(i), b.Index(j))) })
		if n < 0 {
			c.unequalLists[m] = true
			if isTrial {
				return false
			}
			leftInA = append(leftInA, i)
			continue
		}
		if len(others) == 1 {
			c.postpone(s.elem, a.Index(i), b.Index(others[0]))
		}
		isTaken[others[n]], others[n] = true, others[0]
		candidates[digest] = others[1:]
	}
	// What has no partner is compared in order, which finds the field that differs.
	for j, taken := range isTaken {
		if !taken {
			c.postpone(s.elem, a.Index(leftInA[0]), b.Index(j))
			leftInA = leftInA[1:]
		}
	}
	return true
}

// A reach says through how many more references a digest goes. An element may lead back to its list.
type reach struct{ pointers, containers int }

// wholeReach covers a row with optional columns, and a row that is a map (arbitrary).
var wholeReach = reach{pointers: 3, containers: 1}

// maxDigested is the length of the longest slice or map whose elements count in a digest. Otherwise the digest of each child
// would read all children of its parent (arbitrary).
const maxDigested = 64

// contentDigest returns a number that is equal for addressable values that differ at most in the order of their lists.
func contentDigest(s *shape, v reflect.Value, r reach) (digest uint64) {
	switch s.kind {
	case bytesKind:
		return maphash.Bytes(digestSeed, v.Bytes())
	case arrayKind:
		for i := range v.Len() {
			digest = mix(digest, contentDigest(s.elem, v.Index(i), r))
		}
	case structKind:
		for i := range s.fields {
			if f := &s.fields[i]; s.compares(f) {
				digest = mix(digest, contentDigest(f.shape, f.of(v), r))
			}
		}
	case pointerKind:
		if r.pointers--; !v.IsNil() && r.pointers >= 0 {
			return contentDigest(s.elem, v.Elem(), r)
		}
	case interfaceKind:
		if s.view <= asJSON { // as in comparer.dynamic
			v, _ = s.arrived(v)
		}
		if r.pointers--; !v.IsNil() && r.pointers >= 0 {
			return contentDigest(s.shapeWithin(typeIn(v)), copyOf(v.Elem()), r)
		}
	case sliceKind, mapKind:
		return containerDigest(s, v, r)
	case messageKind:
		return contentDigest(s.elem, v, r)
	case pairKind:
		return pairDigest(s, v, r)
	default:
		return digestOf(s, v)
	}
	return digest
}

func containerDigest(s *shape, v reflect.Value, r reach) uint64 {
	digest := uint64(v.Len())
	if r.containers--; r.containers < 0 || v.Len() > maxDigested {
		return digest
	}
	for key, elem := range v.Seq2() {
		var ofKey uint64
		if s.kind == mapKind {
			ofKey, elem = digestOf(s.key, copyOf(key)), copyOf(elem)
		}
		digest += mix(ofKey, contentDigest(s.elem, elem, r))
	}
	return digest
}

// pairDigest ignores the order of the bytes that a marshaler writes, because it may write a set in any order.
func pairDigest(s *shape, v reflect.Value, r reach) (digest uint64) {
	if s.preferred != nil {
		return contentDigest(s.preferred, v, r)
	}
	if !s.locked && v.IsZero() { // no marshaler sees a zero value
		return 0
	}
	data, _ := s.pair.marshal(v.Addr().Interface()) // after an error all such elements are tried with each other
	for _, b := range data {
		digest += mix(0, uint64(b))
	}
	return digest
}

func mix(a, b uint64) uint64 { return maphash.Comparable(digestSeed, [2]uint64{a, b}) }
