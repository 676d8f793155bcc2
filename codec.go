package peercache

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/golang/protobuf/proto"
	"google.golang.org/protobuf/protoadapt"

	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/fingerprint"
	"github.com/peercache/peercache/internal/wire"
)

// How values become bytes and back: codecs, and which codec a type uses.

// A Codec converts values to bytes and back. Its functions have the signatures of encoding/json and
// of most similar packages, so that theirs fit:
//
//	peercache.Codec{Marshal: msgpack.Marshal, Unmarshal: msgpack.Unmarshal}
//
// Both functions are called concurrently. All nodes must use the same codec: if the encoding or the
// type of the values changes, give the cache a new name ("users.v2").
type Codec struct {
	// Marshal returns the encoding of v, which is a V. The cache copies it.
	Marshal func(v any) ([]byte, error)

	// Unmarshal stores the value in v, which is a *V. It must neither keep nor change data.
	Unmarshal func(data []byte, v any) error
}

var (
	// JSON encodes values with encoding/json. It is the default for all types except []byte,
	// string, ByteView and protocol buffer messages.
	JSON = Codec{Marshal: json.Marshal, Unmarshal: json.Unmarshal}

	// Proto encodes protocol buffer messages, of both generations of generated code. It is the
	// default for a V that is a pointer to such a message.
	Proto = Codec{Marshal: marshalProto, Unmarshal: unmarshalProto}
)

func marshalProto(v any) ([]byte, error) {
	m, ok := v.(protoadapt.MessageV1)
	if !ok {
		m2, ok := v.(protoadapt.MessageV2)
		if !ok {
			return nil, fmt.Errorf("peercache: Proto cannot encode a %T: it is not a protocol buffer message", v)
		}
		m = protoadapt.MessageV1Of(m2)
	}
	return proto.Marshal(m)
}

// unmarshalProto decodes into a message, or into a pointer to a message pointer, which it sets: a V
// is such a pointer.
func unmarshalProto(data []byte, v any) error {
	switch m := v.(type) {
	case protoadapt.MessageV1:
		return proto.Unmarshal(data, m)
	case protoadapt.MessageV2:
		return proto.Unmarshal(data, protoadapt.MessageV1Of(m))
	}
	p := reflect.ValueOf(v)
	if p.Kind() != reflect.Pointer || p.IsNil() || p.Elem().Kind() != reflect.Pointer || !isProto(p.Elem().Interface()) {
		return fmt.Errorf("peercache: Proto cannot decode into a %T: it does not point to a protocol buffer message", v)
	}
	m := reflect.New(p.Elem().Type().Elem())
	if err := unmarshalProto(data, m.Interface()); err != nil {
		return err
	}
	p.Elem().Set(m)
	return nil
}

func isProto(v any) bool {
	switch v.(type) {
	case protoadapt.MessageV1, protoadapt.MessageV2:
		return true
	}
	return false
}

// A form converts values of type V to the bytes that are stored and sent, and back. Exactly one of
// view and decode is set.
type form[V any] struct {
	encode func(v V) (string, error)
	view   func(bytes string) V            // V is bytes itself: there is nothing to decode, or to store beside the bytes
	decode func(bytes string) (any, error) // returns a V

	// fingerprint is equal in processes that can decode each other's values (package fingerprint).
	fingerprint uint64
}

// formOf returns the form for a codec, or for the default of V if the codec is zero. The error says
// what the default would lose of V.
func formOf[V any](c Codec) (form[V], error) {
	f := form[V]{fingerprint: fingerprint.Codec}
	marshal := func(v V) ([]byte, error) { return c.Marshal(v) }
	if c.Marshal == nil {
		switch f := any(&f).(type) {
		case *form[ByteView]:
			f.encode = func(v ByteView) (string, error) { return v.s, nil }
			f.view = func(bytes string) ByteView { return ByteView{bytes} }
		case *form[string]:
			f.encode = func(v string) (string, error) { return v, nil }
			f.view = func(bytes string) string { return bytes }
		case *form[[]byte]:
			f.encode = func(v []byte) (string, error) { return string(v), nil }
			f.view = func(bytes string) []byte { return []byte(bytes) }
		}
		if f.view != nil {
			f.fingerprint = fingerprint.Bytes
			return f, nil
		}
		zero := any(*new(V))
		if isProto(zero) {
			c, f.fingerprint = Proto, fingerprint.Proto(zero)
		} else {
			c = JSON
			var err error
			if f.fingerprint, err = fingerprint.JSON(reflect.TypeFor[V]()); err != nil {
				return f, err
			}
			// A pointer to the value, because its marshaler may be a method of the pointer.
			marshal = func(v V) ([]byte, error) { return json.Marshal(&v) }
		}
	}
	f.encode = func(v V) (string, error) {
		b, err := marshal(v)
		if err != nil {
			return "", fmt.Errorf("peercache: cannot encode the value: %w", err)
		}
		return string(b), nil
	}
	f.decode = func(bytes string) (any, error) {
		var v V
		if err := c.Unmarshal([]byte(bytes), &v); err != nil {
			return nil, fmt.Errorf("peercache: cannot decode the value: %w", err)
		}
		return v, nil
	}
	return f, nil
}

// loaded returns the result of a loader for the engine.
func (f *form[V]) loaded(v V, ttl time.Duration, err error) engine.Loaded {
	if err != nil {
		return engine.Loaded{TTL: ttl, Err: err}
	}
	value, err := f.pack(v)
	return engine.Loaded{Value: value, TTL: ttl, Err: err}
}

// pack returns a value for the engine.
func (f *form[V]) pack(v V) (engine.Value, error) {
	bytes, err := f.encode(v)
	if err != nil {
		return engine.Value{}, err
	}
	if err := wire.CheckValue(len(bytes)); err != nil {
		return engine.Value{}, err
	}
	if f.view != nil {
		return engine.Value{Bytes: bytes}, nil
	}
	return engine.Value{Bytes: bytes, Decoded: v, Size: len(bytes)}, nil
}

// value is the inverse of pack.
func (f *form[V]) value(bytes string, decoded any) V {
	if f.view != nil {
		return f.view(bytes)
	}
	v, _ := decoded.(V) // only a nil of an interface type is not a V
	return v
}

// checkCodec panics if only one half of a codec is set.
func checkCodec(c Codec) {
	if (c.Marshal == nil) != (c.Unmarshal == nil) {
		panic(errors.New("peercache: Options.Codec needs both Marshal and Unmarshal"))
	}
}
