package codec

import (
	"bytes"
	"encoding/json"
	"hash/maphash"
	"maps"
	"math"
	"reflect"
	"slices"
	"unsafe"

	"google.golang.org/protobuf/proto"
)

// Equal reports whether two values are equal in all that travels. So a value equals its decoded encoding.
//
// NaN equals NaN, times are compared by their instants, and messages by proto.Equal. Nil and empty differ. The values
// may have cycles, and any depth.
func (c *Codec[V]) Equal(a, b *V) bool {
	return equal(c.shape, reflect.ValueOf(a).Elem(), reflect.ValueOf(b).Elem())
}

// OpaqueEqual returns Equal for values that another codec encodes, which it treats like a pair of marshalers. So the
// order in which the codec writes a map does not matter, nor do fields that it leaves out.
func OpaqueEqual[V any](marshal func(v any) ([]byte, error), unmarshal func(data []byte, v any) error) func(a, b *V) bool {
	t := reflect.TypeFor[V]()
	s := &shape{t: t, kind: pairKind, elem: shapeOf(t, opaque), pair: &pair{
		marshal:   func(p any) ([]byte, error) { return marshal(*p.(*V)) },
		unmarshal: func(p any, data []byte) error { return unmarshal(data, p) },
	}}
	return func(a, b *V) bool { return equal(s, reflect.ValueOf(a).Elem(), reflect.ValueOf(b).Elem()) }
}

func equal(s *shape, a, b reflect.Value) bool {
	c := comparer{met: make(map[encounter]bool)}
	return c.all(comparison{s, a, b})
}

// A comparer compares two values. All structs, arrays and interfaces that it meets are addressable.
type comparer struct {
	later []comparison // of the parts beyond a reference, so that the stack stays small
	met   map[encounter]bool
}

type comparison struct {
	shape *shape
	a, b  reflect.Value
}

// An encounter is a comparison of two references. Its pointers keep decoded copies alive, whose addresses could be
// used again.
type encounter struct {
	shape *shape
	a, b  unsafe.Pointer
	len   int
}

// all reports whether the values of a comparison are equal in all their parts.
func (c *comparer) all(next comparison) bool {
	for c.value(next.shape, next.a, next.b) {
		if len(c.later) == 0 {
			return true
		}
		next, c.later = c.later[len(c.later)-1], c.later[:len(c.later)-1]
	}
	return false
}

// value reports whether two values are equal, provided that the parts that it leaves for later are.
func (c *comparer) value(s *shape, a, b reflect.Value) bool {
	switch s.kind {
	case arrayKind:
		return c.elements(s, a, b)
	case structKind:
		return !slices.ContainsFunc(s.fields, func(f field) bool { return f.measured && !c.value(f.shape, f.of(a), f.of(b)) })
	case pointerKind, sliceKind, mapKind:
		return c.reference(s, a, b)
	case interfaceKind:
		return c.dynamic(s, a, b)
	case pairKind:
		return c.pair(s, a, b)
	case messageKind:
		if s.nestsTooDeeply(a) != nil || s.nestsTooDeeply(b) != nil { // proto.Equal would not end
			return c.value(s.elem, a, b)
		}
		return proto.Equal(messageOf(a), messageOf(b))
	default:
		return equalLeaves(s, a, b)
	}
}

func equalLeaves(s *shape, a, b reflect.Value) bool {
	switch s.kind {
	case floatKind:
		return equalFloats(a.Float(), b.Float())
	case complexKind:
		return equalFloats(real(a.Complex()), real(b.Complex())) && equalFloats(imag(a.Complex()), imag(b.Complex()))
	case timeKind:
		return timeOf(a).Round(0).Equal(timeOf(b)) // without the monotonic clock
	case bytesKind:
		return a.IsNil() == b.IsNil() && bytes.Equal(a.Bytes(), b.Bytes())
	case locationKind:
		return a.IsNil() == b.IsNil() && locationOf(a).String() == locationOf(b).String()
	case otherKind:
		return a.UnsafePointer() == b.UnsafePointer()
	default:
		return a.Equal(b)
	}
}

func equalFloats(a, b float64) bool { return a == b || math.IsNaN(a) && math.IsNaN(b) }

func (c *comparer) elements(s *shape, a, b reflect.Value) bool {
	for i := range a.Len() {
		if !c.value(s.elem, a.Index(i), b.Index(i)) {
			return false
		}
	}
	return true
}

func (c *comparer) reference(s *shape, a, b reflect.Value) bool {
	m := encounter{s, a.UnsafePointer(), b.UnsafePointer(), 1}
	if s.kind != pointerKind {
		m.len = a.Len()
	}
	switch {
	case a.IsNil() != b.IsNil(), s.kind != pointerKind && b.Len() != m.len:
		return false
	case !c.isNew(m):
	case s.kind == pointerKind:
		c.later = append(c.later, comparison{s.elem, a.Elem(), b.Elem()})
	case s.kind == mapKind:
		return c.entries(s, a, b)
	case s.elem.flat:
		return c.elements(s, a, b)
	default:
		for i := range m.len {
			c.later = append(c.later, comparison{s.elem, a.Index(i), b.Index(i)})
		}
	}
	return true
}

// isNew reports whether two references have to be compared. If they were met before, that comparison decides.
func (c *comparer) isNew(m encounter) bool {
	if m.a == m.b || c.met[m] {
		return false
	}
	c.met[m] = true
	return true
}

// entries compares two maps of the same length. It cannot look the keys of one up in the other: a NaN is never
// found, nor a time with another location.
func (c *comparer) entries(s *shape, a, b reflect.Value) bool {
	type entry struct{ key, elem reflect.Value }
	unmatched := make(map[uint64][]entry, b.Len())
	for key, elem := range b.Seq2() {
		e := entry{copyOf(key), copyOf(elem)}
		digest := digestOf(s.key, e.key)
		unmatched[digest] = append(unmatched[digest], e)
	}
	for key, elem := range a.Seq2() {
		key, elem := copyOf(key), copyOf(elem)
		digest := digestOf(s.key, key)
		others := unmatched[digest]
		i := slices.IndexFunc(others, func(other entry) bool {
			keys, elems := comparison{s.key, key, other.key}, comparison{s.elem, elem, other.elem}
			if len(others) == 1 {
				c.later = append(c.later, keys, elems)
				return true
			}
			trial := comparer{[]comparison{elems}, maps.Clone(c.met)} // a trial that fails must leave no trace
			return trial.all(keys)
		})
		if i < 0 {
			return false
		}
		unmatched[digest] = slices.Delete(others, i, i+1)
	}
	return true
}

var digestSeed = maphash.MakeSeed()

// digestOf returns a number that is equal for equal keys, and for few others.
func digestOf(s *shape, key reflect.Value) (digest uint64) {
	switch s.kind {
	case boolKind, intKind, uintKind, stringKind, byteArrayKind:
		return maphash.Comparable(digestSeed, key.Interface())
	case floatKind:
		if f := key.Float(); !math.IsNaN(f) {
			return maphash.Comparable(digestSeed, f)
		}
	case timeKind:
		return uint64(timeOf(key).UnixNano())
	case arrayKind:
		for i := range key.Len() {
			digest = 31*digest + digestOf(s.elem, key.Index(i))
		}
	case structKind:
		for _, f := range s.fields {
			if f.measured {
				digest = 31*digest + digestOf(f.shape, f.of(key))
			}
		}
	case interfaceKind:
		if key, ok := s.arrived(key); ok && !key.IsNil() {
			return digestOf(s.shapeWithin(typeIn(key)), copyOf(key.Elem()))
		}
	case pairKind:
		if s.preferred != nil {
			return digestOf(s.preferred, key)
		}
		if data, err := s.pair.marshal(key.Addr().Interface()); err == nil {
			return maphash.Bytes(digestSeed, data)
		}
	}
	return digest
}

func (c *comparer) dynamic(s *shape, a, b reflect.Value) bool {
	if s.view <= asJSON && typeIn(a) != typeIn(b) { // one may have lost its type
		var okA, okB bool
		a, okA = s.arrived(a)
		b, okB = s.arrived(b)
		if !okA || !okB {
			return false
		}
	}
	t := typeIn(a)
	if t == nil || t != typeIn(b) {
		return t == typeIn(b)
	}
	if elem := s.shapeWithin(t); !isComposite(a.Elem()) || c.isNew(encounter{elem, boxOf(a), boxOf(b), 1}) {
		c.later = append(c.later, comparison{elem, copyOf(a.Elem()), copyOf(b.Elem())})
	}
	return true
}

// typeIn returns the type of the value in an interface, or nil.
func typeIn(v reflect.Value) reflect.Type {
	if v.IsNil() {
		return nil
	}
	return v.Elem().Type()
}

// arrived returns an interface with the type in which its value arrives. ok is false if the value cannot be encoded.
func (s *shape) arrived(v reflect.Value) (_ reflect.Value, ok bool) {
	if v.IsNil() || typeIn(v) == numberType {
		return v, true
	}
	if _, ok := s.memberOf(typeIn(v)); ok {
		return v, true
	}
	var decoded any
	if unnamed, ok := withoutName(v.Elem()); ok {
		decoded = unnamed.Interface()
		return reflect.ValueOf(&decoded).Elem(), true
	}
	data, err := json.Marshal(v.Interface())
	if err == nil {
		decoded, err = unmarshalAny(string(data))
	}
	return reflect.ValueOf(&decoded).Elem(), err == nil
}

// pair compares what the marshalers keep of two values. Equal values may have different encodings, such as those of
// a set. So it compares them decoded: no other goroutine knows these copies, and all their fields can be read.
func (c *comparer) pair(s *shape, a, b reflect.Value) bool {
	if s.preferred != nil {
		return c.value(s.preferred, a, b)
	}
	if s.hasPair && !s.locked && (a.IsZero() || b.IsZero()) { // no marshaler sees a zero value
		return a.IsZero() && b.IsZero() || c.value(s.elem, a, b)
	}
	dataA, errA := s.pair.marshal(a.Addr().Interface())
	dataA = bytes.Clone(dataA) // a marshaler may use its buffer again
	dataB, errB := s.pair.marshal(b.Addr().Interface())
	if errA == nil && errB == nil {
		if bytes.Equal(dataA, dataB) {
			return true
		}
		copyA, copyB := reflect.New(s.t), reflect.New(s.t)
		if s.pair.unmarshal(copyA.Interface(), dataA) == nil && s.pair.unmarshal(copyB.Interface(), dataB) == nil {
			return c.value(shapeOf(s.t, whole), copyA.Elem(), copyB.Elem())
		}
	}
	return c.value(s.elem, a, b)
}
