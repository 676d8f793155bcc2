package codec

import (
	"reflect"
	"sync"
	"unsafe"
)

// A Clipper takes the spare capacity from the slices of a value, so that two callers who append to the same slice do not
// write to the same array. It changes only the value's own bytes: the value itself if that is a slice, and its fields and
// array elements. It follows no pointer, slice or map, so a shallow copy can be clipped without an effect on the original.
type Clipper []clipped

// A clipped is a slice or an interface within the bytes of a value.
type clipped struct {
	offset   uintptr
	elemSize uintptr      // of a slice
	dynamic  reflect.Type // of an interface; nil for a slice
}

// maxBoxes bounds how many interfaces within each other are looked into, because they may form a long list (arbitrary).
const maxBoxes = 3

var clippers sync.Map // Clipper, by reflect.Type

// ClipperOf returns the Clipper for the values of a type. It is empty if there is nothing to clip.
func ClipperOf(t reflect.Type) Clipper {
	known, ok := clippers.Load(t)
	if !ok {
		known, _ = clippers.LoadOrStore(t, Clipper(nil).add(t, 0))
	}
	return known.(Clipper)
}

// add appends the parts of a type that lies at an offset.
func (c Clipper) add(t reflect.Type, offset uintptr) Clipper {
	switch t.Kind() {
	case reflect.Slice:
		return append(c, clipped{offset: offset, elemSize: t.Elem().Size()})
	case reflect.Interface:
		return append(c, clipped{offset: offset, dynamic: t})
	case reflect.Array:
		for i := 0; i < t.Len() && len(ClipperOf(t.Elem())) > 0; i++ {
			c = c.add(t.Elem(), offset+uintptr(i)*t.Elem().Size())
		}
	case reflect.Struct:
		isOpaque := hasPair(t) // its methods may rely on the capacity of what they have allocated
		for f := range t.Fields() {
			if f.IsExported() || f.Anonymous || !isOpaque {
				c = c.add(f.Type, offset+f.Offset)
			}
		}
	}
	return c
}

// Clip clips the value that p points to, which has the Clipper's type. It returns the bytes of capacity that the value
// no longer shows, but still keeps alive.
func (c Clipper) Clip(p unsafe.Pointer) (spare int64) { return c.clip(p, maxBoxes) }

func (c Clipper) clip(p unsafe.Pointer, boxes int) (spare int64) {
	for _, part := range c {
		at := unsafe.Add(p, part.offset)
		switch {
		case part.dynamic == nil:
			header := (*sliceHeader)(at)
			spare += int64(header.cap-header.len) * int64(part.elemSize)
			header.cap = header.len
		case boxes > 0:
			spare += clipBoxed(reflect.NewAt(part.dynamic, at).Elem(), boxes-1)
		}
	}
	return spare
}

// A sliceHeader is how a slice of any type lies in memory.
type sliceHeader struct {
	_        unsafe.Pointer
	len, cap int
}

// clipBoxed clips the value in an addressable interface. Other interfaces may share that value, so it is replaced by a copy.
func clipBoxed(v reflect.Value, boxes int) (spare int64) {
	if v.IsNil() {
		return 0
	}
	inner := ClipperOf(v.Elem().Type())
	if len(inner) == 0 {
		return 0
	}
	own := copyOf(v.Elem())
	if spare = inner.clip(own.Addr().UnsafePointer(), boxes); spare > 0 {
		v.Set(own)
	}
	return spare
}
