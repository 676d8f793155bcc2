package peercache

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"reflect"
	"strings"
	"sync"
	"time"
	"unsafe"

	"github.com/peercache/peercache/internal/codec"
	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/wire"
)

// A valueCodec converts values of type V to what the engine stores and sends, and back. The engine holds bytes, a
// reference to a Go value, or both.
type valueCodec[V any] struct {
	// fingerprint is equal in processes that can decode each other's values.
	fingerprint uint64

	encode func(v V) (string, error)               // nil in a cache of Go values without a node
	value  func(bytes string, decoded store.Ref) V // the inverse of pack
	equal  func(a, b *V) bool                      // in all that is serialized

	// The rest is nil if V is bytes itself: there is nothing to decode, or to store beside the bytes.
	box     func(v V) store.Ref
	size    func(decoded store.Ref, bytes string) codec.Size
	decode  func(bytes string) (store.Ref, error)
	measure func(decoded store.Ref, bytes string) uint32
}

// codecOf returns the valueCodec of a cache. The error names a part of V that the default encoding cannot send.
func codecOf[V any](name string, o *Options) (valueCodec[V], error) {
	if o.Codec.Marshal != nil {
		return foreignCodec[V](o.Codec, o.Node != nil), nil
	}
	for _, f := range bytesCodecs {
		if f, ok := f.(valueCodec[V]); ok {
			return f, nil
		}
	}
	c, err := codec.New[V]()
	if err != nil {
		return valueCodec[V]{}, err
	}
	f := goCodec(c.Fingerprint(), c.Decode, codec.Measure)
	f.equal = c.Equal
	if o.Node != nil {
		changed := logLosses(c.LeftOut(), name, o.Node.logger)
		f.encode = func(v V) (string, error) { return c.Encode(v, wire.MaxValue, changed) }
	}
	return f, nil
}

// bytesCodecs has a valueCodec[V] for each V that is bytes. In a generic function, they would be compiled again for every V.
var bytesCodecs = []any{
	valueCodec[ByteView]{
		fingerprint: codec.BytesFingerprint,
		encode:      func(v ByteView) (string, error) { return v.s, nil },
		value:       func(bytes string, _ store.Ref) ByteView { return ByteView{bytes} },
		equal:       func(a, b *ByteView) bool { return *a == *b },
	},
	valueCodec[string]{
		fingerprint: codec.BytesFingerprint,
		encode:      func(v string) (string, error) { return v, nil },
		value:       func(bytes string, _ store.Ref) string { return bytes },
		equal:       func(a, b *string) bool { return *a == *b },
	},
	valueCodec[[]byte]{
		fingerprint: codec.BytesFingerprint,
		encode:      func(v []byte) (string, error) { return string(v), nil },
		value:       func(bytes string, _ store.Ref) []byte { return []byte(bytes) },
		equal:       func(a, b *[]byte) bool { return string(*a) == string(*b) },
	},
}

// foreignCodec returns the valueCodec for a codec of the user's.
func foreignCodec[V any](c Codec, encodes bool) valueCodec[V] {
	size := codec.MeasureOpaque
	if reflect.ValueOf(c.Marshal).Pointer() == reflect.ValueOf(json.Marshal).Pointer() {
		size = codec.Measure // unexported fields are known not to be serialized
	}
	f := goCodec(codec.ForeignFingerprint, func(bytes string, v *V) error { return c.Unmarshal([]byte(bytes), v) }, size)
	f.equal = codec.OpaqueEqual[V](c.Marshal, c.Unmarshal)
	if encodes {
		f.encode = func(v V) (string, error) {
			b, err := c.Marshal(v)
			return string(b), err
		}
	}
	return f
}

// goCodec returns the valueCodec of a type that is not bytes, without its encode.
//
// The reference is a *V. A pointer or a map is its own reference, so that a hit follows one pointer less.
func goCodec[V any](fingerprint uint64, decode func(string, *V) error, size func(any, string) codec.Size) valueCodec[V] {
	f := valueCodec[V]{fingerprint: fingerprint}
	f.box = func(v V) store.Ref { return store.Ref(&v) }
	f.value = func(_ string, decoded store.Ref) V { return *(*V)(decoded) }
	f.size = func(decoded store.Ref, bytes string) codec.Size { return size((*V)(decoded), bytes) }
	kind := reflect.TypeFor[V]().Kind()
	direct := kind == reflect.Pointer || kind == reflect.Map
	if direct {
		f.box = func(v V) store.Ref { return *(*store.Ref)(unsafe.Pointer(&v)) }
		f.value = func(_ string, decoded store.Ref) V { return *(*V)(unsafe.Pointer(&decoded)) }
		f.size = func(decoded store.Ref, bytes string) codec.Size { return size(f.value("", decoded), bytes) }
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

// logLosses logs the fields that the default encoding leaves out. It returns a function that logs, once for each
// type, that a value in an interface does not arrive as it was loaded.
func logLosses(leftOut []string, cache string, logger *slog.Logger) (changed func(field string, t reflect.Type)) {
	if len(leftOut) > 0 {
		logger.Warn("peercache: fields tagged `json:\"-\"` arrive as zero, because they are not plain data: "+
			"remove the tag to send them, or add `peercache:\"-\"`", "cache", cache, "fields", strings.Join(leftOut, " "))
	}
	var logged sync.Map // by reflect.Type
	return func(field string, t reflect.Type) {
		if _, again := logged.LoadOrStore(t, true); !again {
			logger.Warn("peercache: a value in an interface loses its type, and arrives as encoding/json decodes it: "+
				"declare the field with that type, or convert the value to predeclared types", "cache", cache, "field", field, "type", t.String())
		}
	}
}

// loaded returns the result of a loader for the engine.
func (f *valueCodec[V]) loaded(v V, ttl time.Duration, err error) engine.Loaded {
	if err != nil {
		return engine.Loaded{TTL: ttl, Err: err}
	}
	if s, ok := any(&v).(*string); ok {
		*s = strings.Clone(*s) // a part of a string would keep all of it alive
	}
	value, err := f.pack(v)
	return engine.Loaded{Value: value, TTL: ttl, Err: err}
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
		x, y := f.value("", a), f.value("", b)
		return f.equal(&x, &y)
	}
}
