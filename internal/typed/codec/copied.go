package codec

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"reflect"
	"slices"
	"sync"
)

// Most unmarshalers look nothing up, and their trial (restore.go) is most of the time of an encoding. So the encoder remembers the
// pointers that a trial has seen copied, and spares two kinds of values their own trial:
//
//   - A value with the very same pointers as an earlier one of its type, such as the products of one category.
//   - A value within another whose trial has run its methods too, such as the address in a customer in an order.
//
// Such a trial would find nothing, so the encoding is the same without it.
//
// A value is spared only if the methods have looked up no pointer, and it has no named integer. Within another value, both types
// also need JSON methods, and the outer methods must call the inner ones. Otherwise each level is tried by itself. Parts that each
// have a pointer of their own are all tried, and their methods then also marshal what they share.
//
// For all other parts that have marshalers, one encoding makes these calls:
//
//   - A named string, float or boolean, and a type with exported fields and without pointers and named integers: none.
//   - A named integer, even an ID or an amount: Marshal twice and Unmarshal once. The decoder calls each once.
//   - A type that contains a named integer or a pointer, even one that is only an optional field: Marshal and Unmarshal once,
//     and Unmarshal twice if the methods change the value.
//
// The types of settledPackages, such as those of pgtype, GORM, bson and Kubernetes, are not tried at all.
//
// With JSON methods, a trial takes many times as long as the encoding itself. If the methods do look something up in a struct, the
// encoding also holds what Marshal has written, which counts against MaxBytes and the limit on a value's size. A hit calls no method,
// unless the cache has CloneValues.

// A pointerSet stands for all values of a pair that have the same pointers in the same places.
type pointerSet struct {
	shape     *shape
	addresses string
}

// copiedSets are the sets of which the unmarshaler has copied every pointer. Their values have no constants either.
type copiedSets map[pointerSet]bool

// has reports whether an addressable value of a pair needs no trial.
func (c copiedSets) has(s *shape, v reflect.Value) bool {
	var room [128]byte
	return len(c) > 0 && c[pointerSet{s, string(appendAddresses(room[:0], s.preferred, v))}]
}

// add adds an addressable value, and the values within it, as far as its trial has shown that they are copied.
func (c *copiedSets) add(s *shape, v reflect.Value, r *restoration) {
	if len(r.pointers) > 0 || r.hasZone || r.hasSecret || r.isEnumStruct {
		return
	}
	if *c == nil {
		*c = make(copiedSets)
	}
	w := copyWalk{sets: *c, outer: s, data: r.data}
	if w.isCopied(s.preferred, v, r.arrived) {
		w.add(s, v)
	}
}

// A copyWalk compares a value with the result of a trial that has looked up no pointer.
type copyWalk struct {
	sets  copiedSets
	outer *shape // whose methods were tried
	data  []byte // what they have written

	field    *field // the last one on the way to the current part
	pointers int    // copied so far
	visits   visits // of the result
}

func (w *copyWalk) add(s *shape, v reflect.Value) {
	var room [128]byte
	w.sets[pointerSet{s, string(appendAddresses(room[:0], s.preferred, v))}] = true
}

// isCopied reports whether a part has no constant, and each of its pointers has arrived. Both values are addressable.
func (w *copyWalk) isCopied(s *shape, v, arrived reflect.Value) bool {
	if !s.mayHoldLookups {
		return true
	}
	switch s.kind {
	case structKind:
		all, above := true, w.field
		for i := range s.fields {
			f := &s.fields[i]
			w.field = f
			all = w.isCopied(f.shape, f.of(v), f.of(arrived)) && all
		}
		w.field = above
		return all
	case arrayKind:
		return w.elements(s, v, arrived)
	case pointerKind, sliceKind, mapKind:
		return w.reference(s, v, arrived)
	case interfaceKind:
		return w.dynamic(s, v, arrived)
	case pairKind:
		return w.inner(s, v, arrived)
	case locationKind:
		return v.IsNil() && arrived.IsNil()
	default: // a constant
		return false
	}
}

func (w *copyWalk) elements(s *shape, v, arrived reflect.Value) bool {
	all := true
	for i := range v.Len() {
		all = w.isCopied(s.elem, v.Index(i), arrived.Index(i)) && all
	}
	return all
}

func (w *copyWalk) reference(s *shape, v, arrived reflect.Value) bool {
	switch {
	case s.kind == pointerKind && (v.IsNil() || arrived.IsNil()):
		return v.IsNil() == arrived.IsNil()
	case s.kind != pointerKind && (v.Len() == 0 || v.Len() != arrived.Len()):
		return v.Len() == arrived.Len()
	case s.shareable && s.elem.mayHoldLookups && w.visits.raise(referenceTo(s, arrived), 1) != 0: // it may be a cycle
		return false
	case s.kind == pointerKind:
		w.pointers++
		return w.isCopied(s.elem, v.Elem(), arrived.Elem()) && v.Pointer() != arrived.Pointer()
	case s.kind == sliceKind:
		return w.elements(s, v, arrived)
	}
	all := !s.key.mayBeConstant
	for key, elem := range v.Seq2() {
		other := arrived.MapIndex(key)
		all = other.IsValid() && w.isCopied(s.elem, copyOf(elem), copyOf(other)) && all
	}
	return all
}

func (w *copyWalk) dynamic(s *shape, v, arrived reflect.Value) bool {
	m, ok := memberIn(s, v)
	if !ok {
		_, ok = memberIn(s, arrived)
		return !ok
	}
	return typeIn(v) == typeIn(arrived) && w.isCopied(m.shape, copyOf(v.Elem()), copyOf(arrived.Elem()))
}

// inner is isCopied for a pair within the value, which it adds to the sets.
func (w *copyWalk) inner(s *shape, v, arrived reflect.Value) bool {
	before := w.pointers
	if !w.isCopied(s.preferred, v, arrived) {
		return false
	}
	if s.lookups.exist() && !s.lookups.isEnumStruct && w.hasRunMethods(s, v, w.pointers > before) {
		w.add(s, v)
	}
	return true
}

// A nesting is the place of one pair within another.
type nesting struct {
	field *field
	inner *shape
}

// delegations say for each nesting in a pair whether the methods of the pair call those of the inner type.
type delegations struct{ known sync.Map } // nesting to bool

// hasRunMethods reports whether the trial has run the methods of an inner value. Most methods pass their fields on to encoding/json,
// which does. But they may copy the fields of a value whose own methods look something up (TestOuterMethodsHideNoLookup). That is a
// property of the code, so the first value with pointers decides for its place: its own trial must agree with the outer one.
func (w *copyWalk) hasRunMethods(s *shape, v reflect.Value, hasPointers bool) bool {
	if w.outer.pair != jsonPair || s.pair != jsonPair || s == w.outer { // withLookups spares the nodes of a tree
		return false
	}
	known, place := &w.outer.delegations.known, nesting{w.field, s}
	if verdict, ok := known.Load(place); ok || !hasPointers {
		return ok && verdict.(bool)
	}
	r := firstTrial(s, v)
	verdict := r != nil && !r.hasSecret && !r.hasLookups() && containsJSON(w.data, r.data)
	known.Store(place, verdict)
	return verdict
}

// containsJSON reports whether a JSON text has an object or a list in it. A name might be there by chance.
func containsJSON(text, part []byte) bool {
	var escaped bytes.Buffer
	json.HTMLEscape(&escaped, part)
	return len(part) > 0 && !isName(part) && (bytes.Contains(text, part) || bytes.Contains(text, escaped.Bytes()))
}

// appendAddresses appends the pointers of an addressable value, without those behind other pointers. Two values with the same
// result differ in nothing that a trial looks for.
func appendAddresses(b []byte, s *shape, v reflect.Value) []byte {
	if !s.mayHoldLookups {
		return b
	}
	switch s.kind {
	case structKind:
		for i := range s.fields {
			b = appendAddresses(b, s.fields[i].shape, s.fields[i].of(v))
		}
	case pairKind:
		b = appendAddresses(b, s.preferred, v)
	case interfaceKind:
		m, ok := memberIn(s, v)
		b = append(binary.AppendUvarint(b, uint64(len(m.code))), m.code...)
		if ok {
			b = appendAddresses(b, m.shape, copyOf(v.Elem()))
		}
	case pointerKind, locationKind:
		b = binary.AppendUvarint(b, uint64(v.Pointer()))
	case arrayKind, sliceKind, mapKind:
		b = binary.AppendUvarint(b, uint64(v.Len()))
		if s.kind == arrayKind || s.kind == sliceKind && s.elem.kind == pointerKind {
			for i := range v.Len() {
				b = appendAddresses(b, s.elem, v.Index(i))
			}
		} else if v.Len() > 0 { // it may contain itself, so it counts as one pointer
			b = binary.AppendUvarint(b, uint64(v.Pointer()))
		}
	}
	return b
}

// memberIn returns the member for the value in an interface, if that may hold lookups.
func memberIn(s *shape, v reflect.Value) (member, bool) {
	if t := typeIn(v); t != nil {
		if m, ok := s.memberOf(t); ok && m.shape.mayHoldLookups {
			return m, true
		}
	}
	return member{}, false
}

// markLookupHolders sets mayHoldLookups in the finished shapes of a graph, which may have cycles.
func markLookupHolders(all []*shape) {
	for hasMarked := true; hasMarked; {
		hasMarked = false
		for _, s := range all {
			if !s.mayHoldLookups && holdsLookups(s) {
				s.mayHoldLookups, hasMarked = true, true
			}
		}
	}
}

// holdsLookups reports whether [restoration.find] may find something in a shape, going by the marks of its parts.
func holdsLookups(s *shape) bool {
	switch s.kind {
	case pointerKind, locationKind, interfaceKind:
		return true
	case structKind:
		return slices.ContainsFunc(s.fields, func(f field) bool { return f.shape.mayHoldLookups })
	case arrayKind, sliceKind:
		return s.elem.mayHoldLookups
	case mapKind:
		return s.key.mayBeConstant || s.elem.mayHoldLookups
	case pairKind:
		return !s.isEnum && s.byParts() != nil && s.preferred.mayHoldLookups
	default:
		return s.mayBeConstant
	}
}
