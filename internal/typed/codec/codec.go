// Package codec encodes Go values for other processes, compares them, and measures the memory that they keep alive.
//
// A type is looked at once (plan.go). The result is a graph of shapes (shape.go), which says what each part of a
// value is, which fields are encoded (fields.go), and whether marshalers are used (choice.go, lookups.go). Encoding,
// decoding, comparing, measuring and the fingerprint all follow that graph, so they cannot disagree. types.go has the types
// that the user lists, and builtin.go those that need no listing.
//
// Nothing changes in silence. check.go finds what a type cannot encode or drops. The encoder notes what a value loses
// (loss.go), for which it compares what marshalers return with what they were given (difference.go).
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
//	a choice        0 and the preferred encoding; or 1 and that of the marshalers (choice.go); or 2 and both (restore.go)
//	enum            1 and its name; or 0 and its value (enum.go)
//	message         n, and n bytes of protocol buffers (message.go)
//
// # Why no library
//
// No library returns values as they were. encoding/json, encoding/gob, fxamacker/cbor, vmihailenco/msgpack,
// shamaton/msgpack and ugorji's binc all lose the zone of a time. Each also changes an integer in an any, or a pointer
// to zero. And to detect a changed type, the fingerprint would have to know which fields the library serializes, and
// those rules change between its versions.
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
	name     string // begins all paths
	leftOut  []string
	encoders sync.Pool // of *encoderOf[V]
	decoders sync.Pool // of *decoder
}

// An encoderOf has room for the value. Reflection needs its address, which would move it to the heap.
type encoderOf[V any] struct {
	encoder encoder // not embedded: its methods would be compiled again for every V
	v       V
}

// maxPooled is about the size of the largest buffer that is used again. Larger ones would be memory that no cache is
// charged for (arbitrary). large.go says what becomes of a larger encoding.
const maxPooled = 64 << 10

// New returns the codec of V in a cache that lists no types.
func New[V any]() (*Codec[V], error) { return NewWith[V](noTypes) }

// NewWith returns the codec of V. The error names the first part of V that cannot be encoded, and the fix.
func NewWith[V any](ts *Types) (*Codec[V], error) {
	s := ts.shapeOf(reflect.TypeFor[V](), travelling)
	found := check(s, "")
	if found.err != nil {
		return nil, found.err
	}
	return &Codec[V]{shape: s, name: nameOf(s.t), leftOut: found.leftOut}, nil
}

// LeftOut returns the paths of the exported fields that arrive as zero, although they are not tagged `peercache:"-"`.
func (c *Codec[V]) LeftOut() []string { return c.leftOut }

// Fingerprint returns a number that is equal in processes that can decode each other's values.
func (c *Codec[V]) Fingerprint() uint64 { return fingerprint(c.shape) }

// Encode returns the encoding of v, or ErrTooLarge if that has more than limit bytes. It is an error if an
// unmarshaler refuses what its marshaler has written. r may be nil.
func (c *Codec[V]) Encode(v V, limit int, r *Report) (string, error) {
	e, ok := c.encoders.Get().(*encoderOf[V])
	if !ok {
		e = new(encoderOf[V])
	}
	e.v, e.encoder.root = v, c.name
	e.encoder.splits = true
	if err := e.encoder.whole(c.shape, reflect.ValueOf(&e.v).Elem(), limit, r); err != nil {
		return "", err
	}
	data, unused := e.encoder.result()
	var path path
	if len(data) <= maxPooled {
		path = e.encoder.path[:0]
	}
	// Not one literal with these fields, which would take a kilobyte of stack. Each load has a new goroutine, and growing its stack
	// once more makes a Get that loads a fifth slower.
	*e = encoderOf[V]{}
	e.encoder.buf, e.encoder.path = unused, path
	c.encoders.Put(e)
	return data, nil
}

// Decode stores the value that data encodes in *v, which must be zero. Its strings are parts of data. Data may
// be any bytes: Decode allocates in proportion to their number, and panics only if an unmarshaler of V does.
func (c *Codec[V]) Decode(data string, v *V) error {
	d, ok := c.decoders.Get().(*decoder)
	if !ok {
		d = new(decoder)
	}
	err := d.whole(c.shape, data, reflect.ValueOf(v).Elem())
	if len(data) <= maxPooled {
		clear(d.completed)
		*d = decoder{completed: d.completed[:0]}
		c.decoders.Put(d)
	}
	return err
}
