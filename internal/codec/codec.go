// Package codec encodes Go values for other processes, compares them, and measures the memory that they keep alive.
//
// A type is looked at once. The result is a graph of shapes (shape.go), which says what each part of a value
// is and which fields travel. Encoding, decoding, comparing, measuring and the fingerprint all follow that
// graph, so they cannot disagree.
//
// The encoding holds no names and, outside of an interface, no types. Only a process whose type has the same
// fingerprint can decode it:
//
//	bool, integer   a varint
//	float           a varint of its 8 bytes in reverse, so that round numbers are short
//	string          its length, and its bytes
//	array, struct   its elements, or its fields in the order of their names; a 0 if there are none
//	pointer, slice, map
//	                0 for nil; 2i+1 for the same as the i-th that was completed; or 2(n+1) and n elements
//	time.Time       seconds, nanoseconds and zone (time.go)
//	interface       the code of a type, and a value of it (dynamic.go)
//	marshalers      0 for the zero value; or n+1 and n bytes (pair.go)
//	message         n, and n bytes of protocol buffers (message.go)
package codec

import (
	"errors"
	"reflect"
	"sync"
)

// ErrTooLarge says that the encoding of a value exceeds the limit.
var ErrTooLarge = errors.New("the value is too large")

// maxDepth bounds the stack of the encoder and the decoder. Each struct, pointer, slice, map and interface is a
// level, so a linked list may be five times as long as encoding/json allows (arbitrary).
const maxDepth = 100_000

// A Codec encodes and decodes values of type V. It is safe for concurrent use.
type Codec[V any] struct {
	shape    *shape
	leftOut  []string
	encoders sync.Pool // of *encoderOf[V]
	decoders sync.Pool // of *decoder
}

// An encoderOf has room for the value. Reflection needs its address, which would move it to the heap.
type encoderOf[V any] struct {
	encoder encoder // not embedded: its methods would be compiled again for every V
	v       V
}

// maxPooled is the size of the largest encoding whose buffers are used again. Larger ones would be memory that no
// cache is charged for (arbitrary).
const maxPooled = 64 << 10

// New returns the codec of V. The error names the first part of V that cannot travel, and the cure.
func New[V any]() (*Codec[V], error) {
	s := shapeOf(reflect.TypeFor[V](), travelling)
	leftOut, err := check(s)
	if err != nil {
		return nil, err
	}
	return &Codec[V]{shape: s, leftOut: leftOut}, nil
}

// LeftOut returns the paths of the exported fields that do not travel because of their tag `json:"-"`.
func (c *Codec[V]) LeftOut() []string { return c.leftOut }

// Fingerprint returns a number that is equal in processes that can decode each other's values.
func (c *Codec[V]) Fingerprint() uint64 { return fingerprint(c.shape) }

// Encode returns the encoding of v, or ErrTooLarge if that has more than limit bytes. It calls changed
// for each value in an interface that will be decoded as another type, with the nearest field above it.
func (c *Codec[V]) Encode(v V, limit int, changed func(field string, t reflect.Type)) (string, error) {
	e, ok := c.encoders.Get().(*encoderOf[V])
	if !ok {
		e = new(encoderOf[V])
	}
	e.v, e.encoder.limit, e.encoder.changed = v, limit, changed
	if err := e.encoder.value(c.shape, reflect.ValueOf(&e.v).Elem()); err != nil {
		return "", rooted(err, c.shape.t)
	}
	data := string(e.encoder.buf)
	if len(data) <= maxPooled {
		*e = encoderOf[V]{encoder: encoder{buf: e.encoder.buf[:0]}}
		c.encoders.Put(e)
	}
	return data, nil
}

// Decode stores the value that data encodes in *v, which must be zero. Its strings are parts of data. Data may
// be any bytes: Decode allocates in proportion to their number, and panics only if an unmarshaler of V does.
func (c *Codec[V]) Decode(data string, v *V) error {
	d, ok := c.decoders.Get().(*decoder)
	if !ok {
		d = new(decoder)
	}
	d.data, d.unclaimed = data, len(data)
	d.value(c.shape, reflect.ValueOf(v).Elem())
	if d.data != "" {
		d.fail(errMalformed)
	}
	err := d.err
	if len(data) <= maxPooled {
		clear(d.completed)
		*d = decoder{completed: d.completed[:0]}
		c.decoders.Put(d)
	}
	return err
}
