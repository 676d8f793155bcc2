package peercache

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"reflect"
	"sync/atomic"
	"unsafe"

	"github.com/peercache/peercache/internal/codec"
	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/wire"
)

// A valueCodec converts values of type V to what the engine stores and sends, and back. The engine holds bytes, a
// reference to a Go value, or both.
type valueCodec[V any] struct {
	// fingerprint is equal in processes that can decode each other's values.
	fingerprint uint64

	encode func(v V) (string, error)                        // nil in a cache of Go values without a node
	value  func(bytes string, decoded store.Ref) (V, error) // the inverse of pack
	equal  func(a, b *V) bool                               // in all that is serialized

	// The rest is nil if V is bytes itself: there is nothing to decode, or to store beside the bytes.
	box     func(v V) store.Ref
	size    func(decoded store.Ref, bytes string) codec.Size
	decode  func(bytes string) (store.Ref, error)
	measure func(decoded store.Ref, bytes string) uint32
}

// codecOf returns the valueCodec of a cache. The error names a part of V that the default encoding cannot send.
func codecOf[V any](name string, o *Options) (valueCodec[V], error) {
	if o.Codec.Marshal != nil {
		return foreignCodec[V](name, o), nil
	}
	types, err := o.listedTypes()
	if err != nil {
		return valueCodec[V]{}, err
	}
	for _, f := range bytesCodecs {
		if f, ok := f.(valueCodec[V]); ok && !types.HasFunctions(reflect.TypeFor[V]()) {
			return f, nil
		}
	}
	c, err := codec.NewWith[V](types)
	if err != nil {
		return valueCodec[V]{}, err
	}
	reader := &valueReader[V]{decode: c.Decode}
	f := goCodec(c.Fingerprint(), reader.read, types.Measure)
	f.equal = c.Equal
	if o.Node == nil {
		return f, nil
	}
	losses := newLossLog(name, o.Node)
	losses.leftOut(c.LeftOut())
	f.encode = func(v V) (string, error) {
		report := codec.Report{Compare: losses.shouldCompare()}
		bytes, err := c.Encode(v, wire.MaxValue, &report) // which tries all marshalers both ways
		losses.add(report.Losses, changedByMarshalers)
		if err == nil && reader.hasFailed.Load() {
			_, err = reader.readOwn(bytes)
		}
		return bytes, err
	}
	return f, nil
}

// bytesCodecs has a valueCodec[V] for each V that is bytes. In a generic function, they would be compiled again for every V.
var bytesCodecs = []any{
	valueCodec[ByteView]{
		fingerprint: codec.BytesFingerprint,
		encode:      func(v ByteView) (string, error) { return v.s, nil },
		value:       func(bytes string, _ store.Ref) (ByteView, error) { return ByteView{bytes}, nil },
		equal:       func(a, b *ByteView) bool { return *a == *b },
	},
	valueCodec[string]{
		fingerprint: codec.BytesFingerprint,
		encode:      func(v string) (string, error) { return v, nil },
		value:       func(bytes string, _ store.Ref) (string, error) { return bytes, nil },
		equal:       func(a, b *string) bool { return *a == *b },
	},
	valueCodec[[]byte]{
		fingerprint: codec.BytesFingerprint,
		encode:      func(v []byte) (string, error) { return string(v), nil },
		value:       func(bytes string, _ store.Ref) ([]byte, error) { return []byte(bytes), nil },
		equal:       func(a, b *[]byte) bool { return string(*a) == string(*b) },
	},
}

// foreignCodec returns the valueCodec for a codec of the user's.
func foreignCodec[V any](name string, o *Options) valueCodec[V] {
	c, size := o.Codec, codec.MeasureOpaque
	isJSON := reflect.ValueOf(c.Marshal).Pointer() == reflect.ValueOf(json.Marshal).Pointer()
	if isJSON {
		size = codec.Measure // unexported fields are known not to be serialized
	}
	reader := &valueReader[V]{decode: func(bytes string, v *V) error { return c.Unmarshal([]byte(bytes), v) }}
	f := goCodec(codec.ForeignFingerprint, reader.read, size)
	f.equal = codec.OpaqueEqual[V](c.Marshal, c.Unmarshal)
	if o.Node == nil {
		return f
	}
	losses := newLossLog(name, o.Node)
	f.encode = func(v V) (string, error) {
		b, err := c.Marshal(v)
		bytes := string(b)
		if err != nil || !isJSON && !reader.hasFailed.Load() {
			return bytes, err
		}
		decoded, err := reader.readOwn(bytes)
		if err == nil && isJSON && losses.shouldCompare() {
			losses.add(codec.Differences(new(v), decoded), changedByJSON)
		}
		return bytes, err
	}
	return f
}

// A valueReader decodes the values of one cache, and remembers whether that has ever failed.
//
// A process that cannot decode an entry loads the key again. If it cannot decode its own bytes either, every Get would do
// that. So after one failure, it decodes each value that it has encoded. An unreadable value is then a failed load, which
// ErrorTTL remembers.
type valueReader[V any] struct {
	decode    func(bytes string, v *V) error
	hasFailed atomic.Bool
}

func (r *valueReader[V]) read(bytes string, v *V) error {
	ok := false
	defer func() { // also after a panic
		if !ok {
			r.hasFailed.Store(true)
		}
	}()
	err := r.decode(bytes, v)
	ok = err == nil
	return err
}

// readOwn returns the value of bytes that this process has just encoded.
func (r *valueReader[V]) readOwn(bytes string) (v *V, err error) {
	defer func() {
		if p := recover(); p != nil { // as when a reader decodes: the caller may be Set
			err = fmt.Errorf("panic: %v", p)
		}
		if err != nil {
			err = fmt.Errorf("the codec cannot decode what it has encoded: %w", err)
		}
	}()
	v = new(V)
	return v, r.decode(bytes, v)
}

// goCodec returns the valueCodec of a type that is not bytes, without its encode.
//
// The reference is a *V. A pointer or a map is its own reference, so that a hit follows one pointer less.
func goCodec[V any](fingerprint uint64, decode func(string, *V) error, size func(any, string) codec.Size) valueCodec[V] {
	f := valueCodec[V]{fingerprint: fingerprint}
	f.box = func(v V) store.Ref { return store.Ref(&v) }
	f.value = func(_ string, decoded store.Ref) (V, error) { return *(*V)(decoded), nil }
	f.size = func(decoded store.Ref, bytes string) codec.Size { return size((*V)(decoded), bytes) }
	kind := reflect.TypeFor[V]().Kind()
	direct := kind == reflect.Pointer || kind == reflect.Map
	if direct {
		f.box = func(v V) store.Ref { return *(*store.Ref)(unsafe.Pointer(&v)) }
		f.value = func(_ string, decoded store.Ref) (V, error) { return *(*V)(unsafe.Pointer(&decoded)), nil }
		f.size = func(decoded store.Ref, bytes string) codec.Size { return size(*(*V)(unsafe.Pointer(&decoded)), bytes) }
	}
	f.decode = func(bytes string) (store.Ref, error) {
		v := new(V)
		if err := decode(bytes, v); err != nil {
			return nil, fmt.Errorf("peercache: cannot decode the value: %w", err)
		}
		if direct {
			return f.box(*v), nil
		}
		return store.Ref(v), nil
	}
	f.measure = func(decoded store.Ref, bytes string) uint32 { return uint32(chargeOf(f.size(decoded, bytes))) }
	return f
}

// pack returns a value for the engine.
func (f *valueCodec[V]) pack(v V) (store.Value, error) {
	if f.encode == nil {
		return f.keep(v)
	}
	bytes, err := f.encode(v)
	switch {
	case errors.Is(err, codec.ErrTooLarge):
		return store.Value{}, errTooLarge
	case err != nil:
		return store.Value{}, fmt.Errorf("peercache: cannot encode the value: %w", err)
	}
	if err := wire.CheckValue(len(bytes)); err != nil {
		return store.Value{}, err
	}
	return store.Value{Bytes: bytes}, nil
}

var errTooLarge = fmt.Errorf("peercache: the value has too many bytes: the limit is %d", wire.MaxValue)

// keep is pack in a cache of Go values without a node. It refuses a value that is certain to be too large for a
// node, so that a test in one process shows it.
func (f *valueCodec[V]) keep(v V) (store.Value, error) {
	decoded := f.box(v)
	size := f.size(decoded, "")
	if size.Payload >= wire.MaxValue { // an encoding adds at least a byte
		return store.Value{}, errTooLarge
	}
	return store.Value{Decoded: decoded, Size: chargeOf(size)}, nil
}

// chargeOf returns what a Go value counts against MaxBytes. No cache stores an entry of 4 GiB.
func chargeOf(size codec.Size) int { return int(min(size.Heap, math.MaxUint32, math.MaxInt)) }

// equalOfRefs returns the function that compares two Go values as the store holds them, nil if V is bytes itself.
func (f *valueCodec[V]) equalOfRefs() func(a, b store.Ref) bool {
	if f.decode == nil {
		return nil
	}
	return func(a, b store.Ref) bool {
		x, errX := f.value("", a)
		y, errY := f.value("", b)
		return errX == nil && errY == nil && f.equal(&x, &y)
	}
}
