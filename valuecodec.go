package peercache

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"sync/atomic"
	"unsafe"

	"github.com/peercache/peercache/internal/codec"
	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/verify"
	"github.com/peercache/peercache/internal/wire"
)

// A valueCodec converts values of type V to what the engine stores and sends, and back. The engine holds bytes, a
// reference to a Go value, or both.
type valueCodec[V any] struct {
	// fingerprint is equal in processes that can decode each other's values.
	fingerprint uint64

	pack  func(v V) (store.Value, error)                   // returns a value for the engine
	value func(bytes string, decoded store.Ref) (V, error) // the inverse of pack

	// The rest is nil if V is bytes itself: there is nothing to decode, or to store beside the bytes.
	decode  func(bytes string) (store.Ref, error)
	measure func(decoded store.Ref, bytes string) uint32
	compare func(a, b *V) *codec.Difference // in all that is serialized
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
	f.compare = c.Compare
	if o.Node == nil && !o.CloneValues {
		return f, nil
	}
	losses := newLossLog(name, o.Node)
	losses.leftOut(c.LeftOut())
	return f.serializing(o, func(v V) (string, error) {
		report := codec.Report{Compare: losses.shouldCompare()}
		bytes, err := c.Encode(v, wire.MaxValue, &report) // which tries all marshalers both ways
		losses.add(report.Losses, changedByMarshalers)
		if err == nil && reader.hasFailed.Load() {
			_, err = reader.readOwn(bytes)
		}
		return bytes, err
	}), nil
}

// bytesCodecs has a valueCodec[V] for each V that is bytes. In a generic function, they would be compiled again for every V.
var bytesCodecs = []any{
	valueCodec[ByteView]{
		fingerprint: codec.BytesFingerprint,
		pack:        func(v ByteView) (store.Value, error) { return packBytes(v.s, nil) },
		value:       func(bytes string, _ store.Ref) (ByteView, error) { return ByteView{bytes}, nil },
	},
	valueCodec[string]{
		fingerprint: codec.BytesFingerprint,
		pack:        func(v string) (store.Value, error) { return packBytes(v, nil) },
		value:       func(bytes string, _ store.Ref) (string, error) { return bytes, nil },
	},
	valueCodec[[]byte]{
		fingerprint: codec.BytesFingerprint,
		pack:        func(v []byte) (store.Value, error) { return packBytes(string(v), nil) },
		value:       func(bytes string, _ store.Ref) ([]byte, error) { return slices.Clip([]byte(bytes)), nil },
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
	f.compare = codec.OpaqueCompare[V](c.Marshal, c.Unmarshal)
	if o.Node == nil && !o.CloneValues {
		return f
	}
	losses := newLossLog(name, o.Node)
	return f.serializing(o, func(v V) (string, error) {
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
	})
}

// serializing returns a result of goCodec for a cache that serializes its values with encode.
func (f valueCodec[V]) serializing(o *Options, encode func(v V) (string, error)) valueCodec[V] {
	f.pack = func(v V) (store.Value, error) { return packBytes(encode(v)) }
	if o.CloneValues {
		return f.cloning(o.Node != nil)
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

// goCodec returns the valueCodec of a type that is not bytes, without its compare. Its pack is that of a cache without a
// node, which keeps the Go value itself.
//
// The reference is a *V. A pointer or a map is its own reference, so that a hit follows one pointer less.
func goCodec[V any](fingerprint uint64, decode func(string, *V) error, size func(any, string) codec.Size) valueCodec[V] {
	f := valueCodec[V]{fingerprint: fingerprint}
	kind, clipper := reflect.TypeFor[V]().Kind(), codec.ClipperOf(reflect.TypeFor[V]())
	box := func(v V) store.Ref { return store.Ref(&v) }
	f.value = func(_ string, decoded store.Ref) (V, error) { return *(*V)(decoded), nil }
	sizeOf := func(decoded store.Ref, bytes string) codec.Size { return size((*V)(decoded), bytes) }
	direct := kind == reflect.Pointer || kind == reflect.Map
	if direct {
		box = func(v V) store.Ref { return *(*store.Ref)(unsafe.Pointer(&v)) }
		f.value = func(_ string, decoded store.Ref) (V, error) { return *(*V)(unsafe.Pointer(&decoded)), nil }
		sizeOf = func(decoded store.Ref, bytes string) codec.Size { return size(*(*V)(unsafe.Pointer(&decoded)), bytes) }
	}
	f.pack = func(v V) (store.Value, error) {
		decoded := box(v)
		size := sizeOf(decoded, "")        // first: the spare capacity stays alive
		if size.Payload >= wire.MaxValue { // certain to be too large for a node, so that a test in one process shows it
			return store.Value{}, errTooLarge
		}
		clipper.Clip(decoded)
		return store.Value{Decoded: decoded, Size: chargeOf(size)}, nil
	}
	// A Codec such as JSON grows each slice as it reads, so the capacity that is clipped off has to be counted.
	countsSpare := fingerprint == codec.ForeignFingerprint && len(clipper) > 0
	f.decode = func(bytes string) (store.Ref, error) {
		var v *V
		if countsSpare {
			v = &new(withSpare[V]).v
		} else {
			v = new(V)
		}
		if err := decode(bytes, v); err != nil {
			return nil, fmt.Errorf("peercache: cannot decode the value: %w", err)
		}
		if direct {
			return box(*v), nil
		}
		if spare := clipper.Clip(store.Ref(v)); countsSpare {
			(*withSpare[V])(store.Ref(v)).spare = spare
		}
		return store.Ref(v), nil
	}
	f.measure = func(decoded store.Ref, bytes string) uint32 {
		size := sizeOf(decoded, bytes)
		if countsSpare {
			size.Heap += (*withSpare[V])(decoded).spare
		}
		return uint32(chargeOf(size))
	}
	return f
}

// A withSpare is a value with the bytes of capacity that its slices no longer show. Its address is that of the value.
type withSpare[V any] struct {
	v     V
	spare int64
}

// packBytes returns the result of an encoder as a value for the engine.
func packBytes(bytes string, err error) (store.Value, error) {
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

// chargeOf returns what a Go value counts against MaxBytes. No cache stores an entry of 4 GiB.
func chargeOf(size codec.Size) int { return int(min(size.Heap, math.MaxUint32, math.MaxInt)) }

// compareRefs returns the function that compares two Go values as the store holds them, nil if V is bytes itself.
func (f *valueCodec[V]) compareRefs() func(a, b store.Ref) (*verify.Difference, error) {
	if f.decode == nil {
		return nil
	}
	return func(a, b store.Ref) (*verify.Difference, error) {
		x, errX := f.value("", a)
		y, errY := f.value("", b)
		if err := cmp.Or(errX, errY); err != nil {
			return nil, err
		}
		return (*verify.Difference)(f.compare(&x, &y)), nil
	}
}
