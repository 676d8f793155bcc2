package codec

import (
	"reflect"
	"slices"
)

// A reference identifies a pointer, slice or map within one value. Its address stays valid, because the value
// keeps it alive and on the heap.
type reference struct {
	address uintptr
	len     int
	shape   *shape
}

// referenceTo returns the reference of a pointer, slice or map that is not nil.
func referenceTo(s *shape, v reflect.Value) reference {
	if s.kind == pointerKind {
		return reference{v.Pointer(), 1, s}
	}
	return reference{v.Pointer(), v.Len(), s}
}

// visits holds a number for each reference that a walk has met, and 0 for all others. Most values have few
// references, and need no allocation.
type visits struct {
	n       int
	first   [12]reference
	numbers [12]int64
	more    map[reference]int64
}

// raise sets the number of a reference to n unless it is higher, and returns the previous number.
func (vs *visits) raise(r reference, n int64) (previous int64) {
	for i := range vs.n {
		if vs.first[i] == r {
			previous, vs.numbers[i] = vs.numbers[i], max(n, vs.numbers[i])
			return previous
		}
	}
	if vs.n < len(vs.first) {
		vs.first[vs.n], vs.numbers[vs.n] = r, n
		vs.n++
		return 0
	}
	if vs.more == nil {
		vs.more = make(map[reference]int64)
	}
	if previous = vs.more[r]; n > previous {
		vs.more[r] = n
	}
	return previous
}

// number returns the number of a reference.
func (vs *visits) number(r reference) int64 {
	if i := slices.Index(vs.first[:vs.n], r); i >= 0 {
		return vs.numbers[i]
	}
	return vs.more[r]
}

// forget sets the number of a reference to 0.
func (vs *visits) forget(r reference) {
	for i := range vs.n {
		if vs.first[i] == r {
			vs.numbers[i] = 0
		}
	}
	delete(vs.more, r)
}
