package codec

import (
	"math"
	"reflect"
	"slices"
	"strings"
	"time"
)

// A route leads from a value to one of its parts. It is a list of steps, each a varint: firstPart plus the index of a
// field or an element; firstPart and a key for the entry of a map; or firstPart alone to enter a pointer, an interface or
// a pair. One of the other two steps ends it.
const (
	atPart     = iota
	atConstant // and the encoding of the constant
	firstPart
)

// A restoration has the routes to what an unmarshaler has looked up.
type restoration struct {
	*trial
	isEnumStruct bool // see lookups

	pointers  []restoredPointer
	constants []string
	hasZone   bool // it has looked up a *time.Location
	hasSecret bool // the marshalers carry a field that is tagged peercache:"-", so their bytes must not be sent

	route  encoder // to the current part
	visits visits
}

type restoredPointer struct {
	route string
	reference
}

// sortedPointers returns each pointer once, in an order that does not depend on that of maps.
func (r *restoration) sortedPointers() []restoredPointer {
	slices.SortFunc(r.pointers, func(a, b restoredPointer) int { return strings.Compare(a.route, b.route) })
	var seen visits
	return slices.DeleteFunc(r.pointers, func(p restoredPointer) bool { return seen.raise(p.reference, 1) != 0 })
}

// find adds the routes to the pointers and constants in a that b has in the same place. Both are addressable.
func (r *restoration) find(s *shape, a, b reflect.Value) {
	switch s.kind {
	case structKind:
		r.hasSecret = r.hasSecret || s.hasKeptBack && hasField(s.t, func(f reflect.StructField) bool {
			return f.IsExported() && isKeptBack(f) && f.Tag.Get("json") != "-" && !a.Field(f.Index[0]).IsZero()
		})
		for i := range s.fields {
			f := &s.fields[i]
			r.findIn(i, f.shape, f.of(a), f.of(b))
		}
	case arrayKind:
		r.findInElements(s, a, b)
	case pointerKind, sliceKind, mapKind:
		r.findInReference(s, a, b)
	case interfaceKind:
		if t := typeIn(a); t != nil && t == typeIn(b) {
			if m, ok := s.memberOf(t); ok {
				r.findIn(0, m.shape, copyOf(a.Elem()), copyOf(b.Elem()))
			}
		}
	case pairKind:
		if parts := s.byParts(); parts != nil && !s.isEnum {
			r.findIn(0, parts, a, b)
		}
	case locationKind:
		zone := locationOf(a)
		r.hasZone = r.hasZone || zone == locationOf(b) && zone != nil && zone != time.UTC && zone != time.Local
	default:
		if (r.isEnumStruct && !isQuantity(a, r.data) || s.mayBeConstant) && equalLeaves(s, a, b) {
			end := encoder{buf: append(slices.Clone(r.route.buf), atConstant)}
			end.leaf(s, a)
			r.constants = append(r.constants, string(end.buf))
		}
	}
}

// findIn is find for the i-th part of the current one.
func (r *restoration) findIn(i int, s *shape, a, b reflect.Value) {
	before := len(r.route.buf)
	r.route.uint(firstPart + uint64(i))
	r.find(s, a, b)
	r.route.buf = r.route.buf[:before]
}

func (r *restoration) findInElements(s *shape, a, b reflect.Value) {
	for i := range min(a.Len(), b.Len()) {
		r.findIn(i, s.elem, a.Index(i), b.Index(i))
	}
}

func (r *restoration) findInReference(s *shape, a, b reflect.Value) {
	switch {
	case a.IsNil() || b.IsNil():
	case s.kind == pointerKind && a.Pointer() == b.Pointer():
		r.pointers = append(r.pointers, restoredPointer{r.here(), referenceTo(s, a)})
	case s.shareable && r.visits.raise(referenceTo(s, a), 1) != 0:
	case s.kind == pointerKind:
		r.findIn(0, s.elem, a.Elem(), b.Elem())
	case s.kind == sliceKind:
		r.findInElements(s, a, b)
	default:
		r.findInEntries(s, a, b)
	}
}

func (r *restoration) findInEntries(s *shape, a, b reflect.Value) {
	before := len(r.route.buf)
	for key, elem := range a.Seq2() {
		other := b.MapIndex(key)
		step, ok := stepTo(s.key, key)
		if !ok || !other.IsValid() {
			continue
		}
		r.route.buf = append(r.route.buf, step...)
		if s.key.mayBeConstant {
			r.constants = append(r.constants, r.here())
		}
		r.find(s.elem, copyOf(elem), copyOf(other))
		r.route.buf = r.route.buf[:before]
	}
}

// stepTo returns the step to the entry with a key. ok is false if the decoded key would not find it, as with a time.
func stepTo(s *shape, key reflect.Value) (_ []byte, ok bool) {
	e, decoded := encoder{buf: []byte{firstPart}, limit: math.MaxInt}, reflect.New(s.t).Elem()
	ok = e.value(s, copyOf(key)) == nil && new(decoder).whole(s, string(e.buf[1:]), decoded) == nil
	return e.buf, ok && decoded.Comparable() && decoded.Equal(key)
}

// here returns the route to the current part.
func (r *restoration) here() string { return string(append(r.route.buf, atPart)) }

// follow returns the part of an addressable value to which a route leads. ok is false if there is no such part, or if it is
// another constant than the route says. The route may be any bytes.
func follow(route string, s *shape, v reflect.Value) (_ reflect.Value, ok bool) {
	d := decoder{data: route, unclaimed: len(route)}
	for s != nil {
		switch step := d.uint(); {
		case d.err != nil, step == atConstant && s.kind >= arrayKind:
			return v, false
		case step == atPart:
			return v, true
		case step == atConstant:
			sent := reflect.New(s.t).Elem()
			d.leaf(s, sent)
			return v, d.err == nil && equalLeaves(s, v, sent)
		default:
			s, v = d.partOf(s, v, step-firstPart)
		}
	}
	return v, false
}

// partOf returns the i-th part of a value, or a nil shape if there is none. For a map, it reads the key.
func (d *decoder) partOf(s *shape, v reflect.Value, i uint64) (*shape, reflect.Value) {
	switch {
	case s.kind == structKind && i < uint64(len(s.fields)):
		return s.fields[i].shape, s.fields[i].of(v)
	case (s.kind == arrayKind || s.kind == sliceKind) && i < uint64(v.Len()):
		return s.elem, v.Index(int(i))
	case s.kind == pointerKind && !v.IsNil():
		return s.elem, v.Elem()
	case s.kind == pairKind:
		return s.byParts(), v
	case s.kind == interfaceKind && !v.IsNil():
		if m, ok := s.memberOf(typeIn(v)); ok {
			return m.shape, copyOf(v.Elem())
		}
	case s.kind == mapKind:
		key := reflect.New(s.key.t).Elem()
		d.value(s.key, key)
		if d.err == nil && key.Comparable() && v.MapIndex(key).IsValid() {
			return s.elem, copyOf(v.MapIndex(key))
		}
	}
	return nil, v
}
