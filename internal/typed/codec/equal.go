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

// A Difference says how two values differ.
type Difference struct {
	Field     string // the path of a part that differs, such as Order.Items.Price; without indexes and keys, which may be personal data
	OnlyOrder bool   // the values are equal but for the order of the elements in some slices
}

// Compare returns nil if two values are [Codec.Equal], and otherwise how they differ.
func (c *Codec[V]) Compare(a, b *V) *Difference {
	return compare(c.shape, reflect.ValueOf(a).Elem(), reflect.ValueOf(b).Elem())
}

// OpaqueCompare returns Compare for values that another codec encodes, which it treats like a pair of marshalers. So the
// order in which the codec writes a map does not matter, nor do fields that it leaves out.
func OpaqueCompare[V any](marshal func(v any) ([]byte, error), unmarshal func(data []byte, v any) error) func(a, b *V) *Difference {
	t := reflect.TypeFor[V]()
	s := &shape{t: t, kind: pairKind, elem: shapeOf(t, opaque), pair: &pair{
		marshal:   func(p any) ([]byte, error) { return marshal(*p.(*V)) },
		unmarshal: func(p any, data []byte) error { return unmarshal(data, p) },
	}}
	return func(a, b *V) *Difference { return compare(s, reflect.ValueOf(a).Elem(), reflect.ValueOf(b).Elem()) }
}

func compare(s *shape, a, b reflect.Value) *Difference {
	if equal(s, a, b) { // as most values are, and this way is the quickest
		return nil
	}
	first := comparison{shape: s, a: a, b: b}
	c := comparer{namesFields: true, unequalLists: make(map[encounter]bool)}
	if !c.all(first) {
		return &Difference{Field: c.at.format(s.t)}
	}
	c = comparer{namesFields: true}
	onlyOrder := !c.all(first) // otherwise proto.Equal has found a difference that the fields do not show
	return &Difference{Field: c.at.format(s.t), OnlyOrder: onlyOrder}
}

func equal(s *shape, a, b reflect.Value) bool {
	return new(comparer).all(comparison{shape: s, a: a, b: b})
}

// A comparer compares two values. All structs, arrays and interfaces that it meets are addressable.
type comparer struct {
	namesFields bool // it keeps track of at

	// unequalLists is nil unless the order of slices is ignored: see order.go. All trials share it. Otherwise they would fail
	// again on each way to a shared part (TestCompareEndsForLongListsCyclesAndSharedParts).
	unequalLists map[encounter]bool

	at    *trail       // of the current part; after a comparison that has failed, of the part that differs
	later []comparison // of the parts beyond a reference, so that the stack stays small
	met   map[encounter]bool
	outer *comparer // for which this one tries a comparison, or nil
}

type comparison struct {
	shape *shape
	a, b  reflect.Value
	at    *trail
}

// A trail is a path of fields, from its end. Comparisons that wait in comparer.later share its beginning. nil is the whole value.
type trail struct {
	field  string
	before *trail
}

// format returns the path within a value of a type.
func (t *trail) format(of reflect.Type) string {
	var p path
	for ; t != nil; t = t.before {
		p.push(step{name: t.field})
	}
	slices.Reverse(p)
	return p.format(nameOf(of), false)
}

// An encounter is a comparison of two references. Its pointers keep decoded copies alive, whose addresses could be
// used again.
type encounter struct {
	shape *shape
	a, b  unsafe.Pointer
	len   int
}

// all reports whether the values of a comparison are equal in all their parts.
func (c *comparer) all(first comparison) bool {
	for c.later = append(c.later, first); len(c.later) > 0; {
		next := c.later[len(c.later)-1]
		c.later, c.at = c.later[:len(c.later)-1], next.at
		if !c.value(next.shape, next.a, next.b) {
			return false
		}
	}
	c.at = nil
	return true
}

// here returns the comparison of two values at the current path.
func (c *comparer) here(s *shape, a, b reflect.Value) comparison { return comparison{s, a, b, c.at} }

// postpone leaves a comparison for later.
func (c *comparer) postpone(s *shape, a, b reflect.Value) { c.later = append(c.later, c.here(s, a, b)) }

// try reports whether the values of some comparisons are equal. A trial that fails leaves no trace.
func (c *comparer) try(first comparison, others ...comparison) bool {
	trial := comparer{namesFields: c.namesFields, unequalLists: c.unequalLists, later: others, outer: c}
	if !trial.all(first) {
		return false
	}
	if c.met == nil {
		c.met = trial.met
	} else {
		maps.Copy(c.met, trial.met)
	}
	return true
}

// value reports whether two values are equal, provided that the parts that it leaves for later are.
func (c *comparer) value(s *shape, a, b reflect.Value) bool {
	switch s.kind {
	case arrayKind:
		return c.elements(s, a, b)
	case structKind:
		return c.fields(s, a, b)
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
		return proto.Equal(messageOf(a), messageOf(b)) || c.namesFields && c.value(s.elem, a, b)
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

func (c *comparer) fields(s *shape, a, b reflect.Value) bool {
	at := c.at
	for i := range s.fields {
		f := &s.fields[i]
		if !s.compares(f) {
			continue
		}
		if c.namesFields {
			c.at = &trail{f.name, at}
		}
		if !c.value(f.shape, f.of(a), f.of(b)) {
			return false
		}
	}
	c.at = at
	return true
}

// compares reports whether a field of the struct s has content. A message notes its size in a field when it is marshaled.
func (s *shape) compares(f *field) bool {
	return f.measured && !(s.view == inMessage && (f.name == "sizeCache" || f.name == "XXX_sizecache"))
}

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
		c.postpone(s.elem, a.Elem(), b.Elem())
	case s.kind == mapKind:
		return c.entries(s, a, b)
	case c.unequalLists != nil && m.len > 1:
		return c.unordered(m, a, b)
	case s.elem.flat:
		return c.elements(s, a, b)
	default:
		for i := range m.len {
			c.postpone(s.elem, a.Index(i), b.Index(i))
		}
	}
	return true
}

// isNew reports whether two references have to be compared. If they were met before, that comparison decides.
func (c *comparer) isNew(m encounter) bool {
	if m.a == m.b {
		return false
	}
	for by := c; by != nil; by = by.outer {
		if by.met[m] {
			return false
		}
	}
	if c.met == nil {
		c.met = make(map[encounter]bool)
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
			keys, elems := c.here(s.key, key, other.key), c.here(s.elem, elem, other.elem)
			if len(others) == 1 {
				c.later = append(c.later, keys, elems)
				return true
			}
			return c.try(keys, elems)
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
		c.postpone(elem, copyOf(a.Elem()), copyOf(b.Elem()))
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
