package codec

import (
	"cmp"
	"reflect"
	"unsafe"
)

// A measurement reads the unexported fields of a type that its own methods or TypeAs serialize. It does the same for all types if the
// cache has a Codec other than peercache.JSON. But it leaves out:
//
//   - the unexported fields of a struct that has a mutex, because another goroutine may be changing them;
//   - the fields that an UnmarshalJSON without a Marshal method has restored.

// A Size is the result of a measurement, in bytes.
type Size struct {
	Heap    int64 // what the value keeps alive
	Payload int64 // of its strings and byte slices that are known to travel: its encoding is no shorter
}

// Measure returns the size of a value, which may have any type, cycles, and any depth. Strings that are parts of
// encoded take no memory of their own.
//
// It walks only the fields that encoding/json would send, and all beneath marshalers. Others may be shared with the rest
// of the program, and change at any time.
func Measure(v any, encoded string) Size { return noTypes.measure(v, encoded, asJSON) }

// MeasureOpaque is Measure for a value that another codec encodes. It walks unexported fields too, like those
// beneath a pair of marshalers.
func MeasureOpaque(v any, encoded string) Size { return noTypes.measure(v, encoded, opaque) }

// Measure is [Measure] for a value that this package encodes. It walks the fields that are encoded.
func (ts *Types) Measure(v any, encoded string) Size { return ts.measure(v, encoded, travelling) }

func (ts *Types) measure(v any, encoded string, in view) Size {
	if v == nil {
		return Size{}
	}
	w := walk{encoded: encoded}
	w.boxed(ts.shapeOf(reflect.TypeOf(v), in), reflect.ValueOf(v))
	for len(w.later) > 0 {
		last := w.later[len(w.later)-1]
		w.later = w.later[:len(w.later)-1]
		w.value(last.shape, last.v)
	}
	return w.Size
}

// A walk measures one value. All structs, arrays and interfaces that it meets are addressable.
type walk struct {
	Size
	encoded string
	visits  visits
	depth   int
	later   []part // those that were too deep for the stack
}

type part struct {
	shape *shape
	v     reflect.Value
}

// maxWalkDepth keeps the stack of a walk small (arbitrary).
const maxWalkDepth = 100

// value adds what a value refers to. Its own bytes have been added with the part that holds them.
func (w *walk) value(s *shape, v reflect.Value) {
	if s.flat {
		return
	}
	if w.depth == maxWalkDepth {
		w.later = append(w.later, part{s, copyOf(v)}) // v may be the entry of a map, which the next one overwrites
		return
	}
	w.depth++
	switch s.kind {
	case stringKind:
		w.string(s, v.String())
	case bytesKind:
		w.payload(s, v.Len())
		w.backingArray(v, 1)
	case sliceKind:
		w.backingArray(v, s.elem.t.Size())
		if !s.elem.flat && w.isNew(v.Pointer(), v.Len(), s) {
			w.elements(s, v)
		}
	case arrayKind:
		w.elements(s, v)
	case structKind:
		for i := range s.fields {
			if f := &s.fields[i]; f.measured && !f.shape.flat {
				w.value(f.shape, f.of(v))
			}
		}
	case pointerKind:
		if !v.IsNil() && w.isNew(v.Pointer(), 1, s) {
			w.Heap += allocated(int64(s.elem.t.Size()))
			w.value(s.elem, v.Elem())
		}
	case mapKind:
		if !v.IsNil() && w.isNew(v.Pointer(), 1, s) {
			w.entries(s, v)
		}
	case interfaceKind:
		if !v.IsNil() {
			w.dynamic(s, v)
		}
	case pairKind, messageKind:
		w.value(cmp.Or(s.byParts(), s.elem), v)
	}
	w.depth--
}

func (w *walk) isNew(address uintptr, n int, s *shape) bool {
	return n > 0 && w.visits.raise(reference{address, n, s}, 1) == 0
}

func (w *walk) string(s *shape, text string) {
	w.payload(s, len(text))
	offset := uintptr(unsafe.Pointer(unsafe.StringData(text))) - uintptr(unsafe.Pointer(unsafe.StringData(w.encoded)))
	if offset >= uintptr(len(w.encoded)) {
		w.Heap += allocated(int64(len(text)))
	}
}

func (w *walk) payload(s *shape, n int) {
	if s.view < opaque {
		w.Payload += int64(n)
	}
}

// backingArray adds the array of a slice, with its spare capacity. Slices of one array have the same end, and
// the longest of them counts.
func (w *walk) backingArray(v reflect.Value, elemSize uintptr) {
	if size := uintptr(v.Cap()) * elemSize; size > 0 {
		n := allocated(int64(size))
		w.Heap += max(n-w.visits.raise(reference{address: v.Pointer() + size}, n), 0)
	}
}

func (w *walk) elements(s *shape, v reflect.Value) {
	for i := range v.Len() {
		w.value(s.elem, v.Index(i))
	}
}

func (w *walk) entries(s *shape, v reflect.Value) {
	w.Heap += mapSize(s.entries.Elem(), int64(v.Len()))
	if s.key.flat && s.elem.flat || v.Len() == 0 {
		return
	}
	entry := reflect.New(s.entries.Elem()).Elem()
	key, elem := entry.Field(0), entry.Field(1)
	for iter := v.MapRange(); iter.Next(); {
		key.SetIterKey(iter)
		elem.SetIterValue(iter)
		w.value(s.key, key)
		w.value(s.elem, elem)
	}
}

func (w *walk) dynamic(in *shape, v reflect.Value) {
	elem := v.Elem()
	s := in.shapeWithin(elem.Type())
	if s.flat || !isComposite(elem) || w.isNew(uintptr(boxOf(v)), 1, s) {
		w.boxed(s, elem)
	}
}

// boxed adds the value of an interface.
func (w *walk) boxed(s *shape, v reflect.Value) {
	w.Heap += boxSize(v)
	if !s.flat && isComposite(v) {
		v = copyOf(v)
	}
	w.value(s, v)
}

func isComposite(v reflect.Value) bool {
	return v.Kind() == reflect.Struct || v.Kind() == reflect.Array
}

// boxOf returns the second word of an addressable interface, which is the address of its value. Copies of an
// interface share that value, like pointers.
func boxOf(v reflect.Value) unsafe.Pointer { return (*[2]unsafe.Pointer)(v.Addr().UnsafePointer())[1] }

// copyOf returns an addressable copy of a value.
func copyOf(v reflect.Value) reflect.Value {
	c := reflect.New(v.Type()).Elem()
	c.Set(v)
	return c
}
