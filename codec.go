package peercache

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"

	"github.com/golang/protobuf/proto"
	"google.golang.org/protobuf/protoadapt"

	"github.com/peercache/peercache/internal/typed/cachelog"
	"github.com/peercache/peercache/internal/typed/errorcodec"
	"github.com/peercache/peercache/internal/typed/valuecodec"
)

// A Codec replaces the default serialization of values. Set [Options].Codec if you want a particular format. For a
// single type within a value, see [TypeAs]. The two functions have the same signatures as in encoding/json, so most
// similar packages fit:
//
//	peercache.Codec{Marshal: msgpack.Marshal, Unmarshal: msgpack.Unmarshal}
//
// Both functions are called concurrently, and [New] panics if one is missing. All processes must use the same codec.
//
// With a Codec, the cache cannot detect that a deploy changes the codec or the type of the values, so change
// [Options].Version then.
type Codec struct {
	// Marshal serializes v, which has the cache's value type V. The cache copies the result.
	Marshal func(v any) ([]byte, error)

	// Unmarshal deserializes data into v, which is a *V. It must not modify data, or keep it after returning.
	Unmarshal func(data []byte, v any) error
}

var (
	// JSON serializes values with encoding/json. Unlike the default serialization, it changes some values: unexported
	// fields are dropped, a number in an interface becomes a float64, and a time loses the name of its zone.
	JSON = Codec{Marshal: json.Marshal, Unmarshal: json.Unmarshal}

	// Proto serializes protocol buffer messages, generated for either google.golang.org/protobuf or
	// github.com/golang/protobuf. A cache does not need it: the default serialization handles messages too.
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

// checkCodec panics if only one half of a codec is set.
func checkCodec(c Codec) {
	if (c.Marshal == nil) != (c.Unmarshal == nil) {
		panic(errors.New("peercache: Options.Codec needs both Marshal and Unmarshal"))
	}
}

// codecsOf returns the codecs for the values and the errors of a cache. The error names an option, or a part of V, that cannot work.
func codecsOf[V any](o *Options, log *cachelog.Log) (values valuecodec.Codec[V], errs *errorcodec.Codec, err error) {
	types, err := o.listedTypes()
	if err != nil {
		return values, nil, err
	}
	values, err = valuecodec.New[V](&valuecodec.Config{
		Marshal: o.Codec.Marshal, Unmarshal: o.Codec.Unmarshal, Types: types, CloneValues: o.CloneValues,
		HasNode: o.Node != nil, Log: log, ByteViews: byteViews, PanicError: publicErrors{}.Panic,
	})
	if err != nil {
		return values, nil, err
	}
	cfg := &errorcodec.Config{Errors: o.Errors, NotFound: o.NotFound, Types: types, Public: publicErrors{}}
	if o.Node != nil {
		cfg.Log = log
	}
	errs, err = errorcodec.New(cfg)
	return values, errs, err
}
