package codec

import (
	"bytes"
	"reflect"
)

// Some marshalers sort a slice of their receiver, or add and delete entries of its maps. The trial of such a method (restore.go)
// must not change the value that is then encoded by its parts.

// detached returns an addressable copy of a value that has slices and maps of its own. It keeps all pointers, because a marshaler
// may compare them with the variables of its package.
func detached(s *shape, v reflect.Value) reflect.Value { return make(detacher).copyOf(s, v) }

// A detacher has the copies of the slices and maps that it has met, which may be shared or contain themselves.
type detacher map[reference]reflect.Value

func (d detacher) copyOf(s *shape, v reflect.Value) reflect.Value {
	v = copyOf(v)
	d.value(s, v)
	return v
}

// value replaces the slices and maps of an addressable value by copies.
func (d detacher) value(s *shape, v reflect.Value) {
	switch s.kind {
	case bytesKind:
		v.SetBytes(bytes.Clone(v.Bytes()))
	case structKind:
		for i := range s.fields {
			d.value(s.fields[i].shape, s.fields[i].of(v))
		}
	case arrayKind:
		d.elements(s, v)
	case sliceKind, mapKind:
		d.reference(s, v)
	case interfaceKind:
		if t := typeIn(v); t != nil && (t.Kind() == reflect.Slice || t.Kind() == reflect.Map) && basicCodeOf(t) != "" {
			v.Set(d.copyOf(shapeOf(t, travelling), v.Elem()))
		}
	case pairKind:
		if parts := s.byParts(); parts != nil {
			d.value(parts, v)
		}
	}
}

func (d detacher) elements(s *shape, v reflect.Value) {
	for i := 0; !s.elem.flat && i < v.Len(); i++ {
		d.value(s.elem, v.Index(i))
	}
}

func (d detacher) reference(s *shape, v reflect.Value) {
	if v.IsNil() || containsLock(s.elem.t) { // nobody would unlock the copy of a lock that is held
		return
	}
	r := referenceTo(s, v)
	own, ok := d[r]
	switch {
	case ok:
	case s.kind == sliceKind:
		own = reflect.MakeSlice(s.t, v.Len(), v.Len())
		d[r] = own
		reflect.Copy(own, v)
		d.elements(s, own)
	default:
		own = reflect.MakeMapWithSize(s.t, v.Len())
		d[r] = own
		for key, elem := range v.Seq2() {
			own.SetMapIndex(key, d.copyOf(s.elem, elem))
		}
	}
	v.Set(own)
}
