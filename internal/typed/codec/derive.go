package codec

import (
	"encoding/json"
	"reflect"
)

// A type with UnmarshalJSON and no marshaler is encoded by its parts. But that method often computes a field that is
// not encoded, such as a compiled pattern. So the decoder turns the decoded value into JSON, unmarshals a second value
// from that, and takes the dropped fields from it. All other fields stay exact, and the bytes are those of any struct.

// maxRepeated bounds the bytes of shared parts that JSON would have to spell out again: 30 levels of two pointers to the
// next level are a billion copies (arbitrary).
const maxRepeated = 1 << 20

// derived decodes a value whose shape derives. The method of the outermost such value calls those of the inner ones.
//
// If the method fails, the fields stay zero and the value is no error: many such methods read the format of some API, and
// not what encoding/json writes. A comparison reports the loss.
func (d *decoder) derived(s *shape, v reflect.Value) {
	d.isDeriving = true
	repeated := d.repeated
	d.value(s, v)
	d.isDeriving = false
	d.spelledOut += d.repeated - repeated
	if d.err != nil || d.repeated == maxCount || d.spelledOut > maxRepeated+d.size || v.IsZero() {
		return
	}
	second := reflect.New(s.t)
	err := recovered(func() error {
		data, err := json.Marshal(v.Addr().Interface())
		if err != nil {
			return err
		}
		return jsonPair.unmarshal(second.Interface(), data)
	})
	if err != nil {
		return
	}
	w := droppedFields{changesFirst: true, visit: func(_ *shape, own, derived reflect.Value) { own.Set(derived) }}
	w.value(s, nil, v, second.Elem())
}

// compareDerived notes the dropped fields that a value has, and that no unmarshaler has restored in its decoded copy.
func (a *audit) compareDerived(s *shape, loaded, decoded reflect.Value) {
	w := droppedFields{}
	w.visit = func(deriving *shape, loaded, decoded reflect.Value) {
		if !loaded.IsZero() && (decoded.IsZero() || differ(loaded, decoded)) {
			a.path = w.path
			a.note(NotDerived, deriving.t)
		}
	}
	w.value(s, nil, loaded, decoded)
}

// droppedFields walks two values of one shape as far as both have the same parts, and visits the dropped fields beneath
// each shape that derives. All structs and arrays that it meets are addressable.
type droppedFields struct {
	visit        func(deriving *shape, a, b reflect.Value)
	changesFirst bool // visit sets fields of the first value
	path         path
	visits       visits
}

func (w *droppedFields) value(s, deriving *shape, a, b reflect.Value) {
	if s.derives && deriving == nil {
		deriving = s
	}
	switch s.kind {
	case structKind:
		w.fields(s, deriving, a, b)
	case arrayKind:
		w.elements(s, deriving, a, b)
	case pointerKind, sliceKind, mapKind:
		w.reference(s, deriving, a, b)
	case interfaceKind:
		if t := typeIn(a); t != nil && t == typeIn(b) {
			if m, ok := s.memberOf(t); ok {
				w.copies(m.shape, deriving, a.Elem(), b.Elem(), a.Set)
			}
		}
	case pairKind:
		if parts := s.byParts(); parts != nil {
			w.value(parts, deriving, a, b)
		}
	}
}

func (w *droppedFields) fields(s, deriving *shape, a, b reflect.Value) {
	for i := 0; i < len(s.dropped) && deriving != nil; i++ {
		f := &s.dropped[i]
		w.path.push(step{name: f.name})
		w.visit(deriving, f.of(a), f.of(b))
		w.path.pop()
	}
	for i := range s.fields {
		f := &s.fields[i]
		w.path.push(step{name: f.name})
		w.value(f.shape, deriving, f.of(a), f.of(b))
		w.path.pop()
	}
}

func (w *droppedFields) elements(s, deriving *shape, a, b reflect.Value) {
	for i := 0; i < a.Len() && a.Len() == b.Len(); i++ {
		w.value(s.elem, deriving, a.Index(i), b.Index(i))
	}
}

func (w *droppedFields) reference(s, deriving *shape, a, b reflect.Value) {
	// What both values share, an unmarshaler has looked up. It belongs to the program, and must not be written to.
	if a.IsNil() || b.IsNil() || a.Pointer() == b.Pointer() || s.elem.kind < arrayKind || w.visits.raise(referenceTo(s, a), 1) != 0 {
		return
	}
	switch s.kind {
	case pointerKind:
		w.value(s.elem, deriving, a.Elem(), b.Elem())
	case sliceKind:
		w.elements(s, deriving, a, b)
	default:
		for key, elem := range a.Seq2() {
			if other := b.MapIndex(key); other.IsValid() {
				w.copies(s.elem, deriving, elem, other, func(changed reflect.Value) { a.SetMapIndex(key, changed) })
			}
		}
	}
}

// copies walks two values that are not addressable. set replaces the first.
func (w *droppedFields) copies(s, deriving *shape, a, b reflect.Value, set func(reflect.Value)) {
	a = copyOf(a)
	w.value(s, deriving, a, copyOf(b))
	if w.changesFirst {
		set(a)
	}
}
