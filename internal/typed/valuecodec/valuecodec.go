// Package valuecodec converts the values of a cache to what the engine stores and sends, and back. The engine holds bytes, a
// reference to a Go value, or both. The bytes come from package codec, which is the default serialization, or from the user's Codec.
//
//	valuecodec.go  chooses the conversion for a cache
//	bytes.go       values that are bytes, and so are stored as they are
//	govalue.go     all other values: how the store refers to them, and what they are charged
//	reader.go      notices that a codec cannot decode its own bytes
//	clone.go       Options.CloneValues
package valuecodec

import (
	"cmp"
	"encoding/json"
	"reflect"

	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/typed/cachelog"
	"github.com/peercache/peercache/internal/typed/codec"
	"github.com/peercache/peercache/internal/verify"
)

// maxEncoded bounds the default serialization of a value (arbitrary). A value in which many strings share their bytes may be small
// in memory, and its serialization would take all memory of the process.
const maxEncoded = 1 << 30

// A Config describes the values of one cache.
type Config struct {
	// As in peercache.Options. Marshal and Unmarshal are those of Options.Codec, or nil. Types is needed only without them.
	Marshal     func(v any) ([]byte, error)
	Unmarshal   func(data []byte, v any) error
	Types       *codec.Types
	CloneValues bool

	HasNode bool
	Log     *cachelog.Log

	// These stand for the types of package peercache, which this package cannot import.
	ByteViews  BytesCodec
	PanicError func(value any, stack []byte) error
}

// serializes reports whether the cache needs the bytes of its values.
func (cfg *Config) serializes() bool { return cfg.HasNode || cfg.CloneValues }

// A Codec converts the values of one cache. It is safe for concurrent use.
type Codec[V any] struct {
	fingerprint uint64

	pack  func(v V) (_ store.Value, size int, _ error)     // see Pack
	value func(bytes string, decoded store.Ref) (V, error) // see Unpack

	// The rest is nil if V is bytes itself: there is nothing to decode, or to store beside the bytes.
	decode  func(bytes string) (store.Ref, error)
	measure func(decoded store.Ref, bytes string) uint32
	compare func(a, b *V) *codec.Difference // in all that is serialized
}

// New returns the Codec of a cache. The error names a part of V that the default encoding cannot send.
func New[V any](cfg *Config) (Codec[V], error) {
	if cfg.Marshal != nil {
		return foreignCodec[V](cfg), nil
	}
	for _, f := range []BytesCodec{stringCodec, sliceCodec, cfg.ByteViews} {
		if f, ok := f.codec.(Codec[V]); ok && !cfg.Types.HasFunctions(reflect.TypeFor[V]()) {
			return f, nil
		}
	}
	c, err := codec.NewWith[V](cfg.Types)
	if err != nil {
		return Codec[V]{}, err
	}
	reader := &valueReader[V]{decode: c.Decode}
	f := goCodec(c.Fingerprint(), reader.read, cfg.Types.Measure)
	f.compare = c.Compare
	if !cfg.serializes() {
		return f, nil
	}
	losses := cfg.Log.NewLosses()
	losses.LeftOut(c.LeftOut())
	return f.serializing(cfg, func(v V) (string, error) {
		report := codec.Report{Compare: losses.ShouldCompare()}
		bytes, err := c.Encode(v, maxEncoded, &report) // which tries all marshalers both ways
		losses.Add(report.Losses)
		if err == nil && reader.hasFailed.Load() {
			_, err = reader.readOwn(bytes)
		}
		return bytes, err
	}), nil
}

// foreignCodec returns the Codec for a codec of the user's.
func foreignCodec[V any](cfg *Config) Codec[V] {
	size := codec.MeasureOpaque
	isJSON := reflect.ValueOf(cfg.Marshal).Pointer() == reflect.ValueOf(json.Marshal).Pointer()
	if isJSON {
		size = codec.Measure // unexported fields are known not to be serialized
	}
	reader := &valueReader[V]{decode: func(bytes string, v *V) error { return cfg.Unmarshal([]byte(bytes), v) }}
	f := goCodec(codec.ForeignFingerprint, reader.read, size)
	f.compare = codec.OpaqueCompare[V](cfg.Marshal, cfg.Unmarshal)
	if !cfg.serializes() {
		return f
	}
	losses := cfg.Log.NewLosses()
	return f.serializing(cfg, func(v V) (string, error) {
		b, err := cfg.Marshal(v)
		bytes := string(b)
		if err != nil || !isJSON && !reader.hasFailed.Load() {
			return bytes, err
		}
		decoded, err := reader.readOwn(bytes)
		if err == nil && isJSON && losses.ShouldCompare() {
			losses.AddOfJSON(codec.Differences(new(v), decoded))
		}
		return bytes, err
	})
}

// serializing returns a result of goCodec for a cache that serializes its values with encode.
func (f Codec[V]) serializing(cfg *Config, encode func(v V) (string, error)) Codec[V] {
	f.pack = func(v V) (store.Value, int, error) { return packBytes(encode(v)) }
	if cfg.CloneValues {
		return f.cloning(cfg)
	}
	return f
}

// Pack returns a value as the engine takes it, and its size in a message. A cache that serializes nothing knows only a lower bound
// of that size. The value may be too large for a message.
func (f *Codec[V]) Pack(v V) (_ store.Value, size int, _ error) { return f.pack(v) }

// Unpack is the inverse of Pack. Each cache hit calls it, so it has to be inlined.
func (f *Codec[V]) Unpack(bytes string, decoded store.Ref) (V, error) { return f.value(bytes, decoded) }

// Fingerprint returns a number that is equal in processes that can decode each other's values.
func (f *Codec[V]) Fingerprint() uint64 { return f.fingerprint }

// StoreFuncs returns Decode and Measure for a [store.Config]. Both are nil if V is bytes itself.
func (f *Codec[V]) StoreFuncs() (decode func(bytes string) (store.Ref, error), measure func(decoded store.Ref, bytes string) uint32) {
	return f.decode, f.measure
}

// CompareFunc returns the function that compares two Go values as the store holds them, nil if V is bytes itself.
func (f *Codec[V]) CompareFunc() func(a, b store.Ref) (*verify.Difference, error) {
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
