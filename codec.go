package peercache

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"

	"github.com/golang/protobuf/proto"
	"google.golang.org/protobuf/protoadapt"

	"github.com/peercache/peercache/internal/typed/cachelog"
	"github.com/peercache/peercache/internal/typed/codec"
	"github.com/peercache/peercache/internal/typed/errorcodec"
	"github.com/peercache/peercache/internal/typed/valuecodec"
)

// A Codec replaces the default serialization, which a cache uses to send values to other processes.
// Set [Options].Codec if you want a particular format. To change how just one type within a value
// is serialized, use [TypeAs] instead. The two functions have the same signatures as those in
// encoding/json, so most similar packages fit:
//
//	peercache.Codec{Marshal: msgpack.Marshal, Unmarshal: msgpack.Unmarshal}
//
// Both functions are called concurrently. [New] panics if only one of them is set. All processes
// must use the same codec.
//
// With a Codec, the cache cannot detect that a deploy changes the codec or the type of the values.
// Change [Options].Version in such a deploy. The cache also does not warn if a codec other than
// [JSON] loses a part of a value.
//
// # The default serialization
//
// The manual explains [how values are serialized] without a Codec. The rest of this comment adds
// the details that few programs need.
//
// The default serialization preserves:
//
//   - the difference between nil and empty, except that a cache of []byte returns nil as empty;
//   - pointers to zero values, and the equality of two pointers to one struct;
//   - invalid UTF-8, NaN, infinities, and the exact bytes of a json.RawMessage;
//   - certificates, and RSA, ECDSA and Ed25519 keys, including private keys;
//   - protocol buffer messages, even inside a struct. A struct that embeds a message is serialized
//     field by field.
//
// If the cache serializes values, New warns about two kinds of exported fields that arrive as zero:
// a sync.Map, and a field that is tagged json:"-" and contains a pointer, map or interface.
//
// An exported field that is tagged json:"-" is still sent if it holds only booleans, numbers,
// strings or times, even in slices or structs. To keep a secret from other processes, tag it both
// json:"-" and peercache:"-". The second tag is not enough on its own, because an unlisted type
// in an any can be sent as JSON, which ignores that tag (see [TypeOf]).
//
// # Marshal methods
//
// A type has Marshal methods if it has MarshalBinary, GobEncode, MarshalText or MarshalJSON,
// together with the matching method to unmarshal. A struct with such methods is normally still sent
// field by field, unless it has an unexported field, a lock, or a json:"-" field that contains a
// pointer, map or interface. The cache also uses the methods if a value cannot be serialized in any
// other way, for example because it contains a cycle.
//
// If a type is sent with its Marshal methods, the cache checks a sample of the values, and logs a
// warning if it finds that the methods lose or change a field.
//
// # What cannot be serialized
//
// New panics if the cache would have to serialize a function, a channel, or a map whose keys are
// plain pointers. It also panics for an interface with methods, unless a type in Options.Types
// implements that interface. New cannot tell a file descriptor from an ordinary number, so leave
// such a field out yourself, with the tag peercache:"-".
//
// Other problems depend on the value. A load or Set fails if the cache needs a Marshal or Unmarshal
// method and that method fails, or if the value contains a cycle that its Marshal methods do not
// handle. The error names the field, unless the value is simply too large to serialize. Such a load
// counts in [Stats].LoadErrors, and Options.ErrorTTL applies to it.
//
// # Unexported fields
//
// The default serialization copies unexported fields too. If a struct is serialized field by field,
// an unexported field that is tagged json:"-" or peercache:"-" is left out, and arrives as zero.
// New panics for any other unexported field that is unsafe to copy:
//
//   - The field is in a struct that has a lock or an atomic, or it leads to such a struct. Another
//     goroutine may be changing the data.
//   - The field is a uintptr, which may be an address.
//   - The field is a pointer, and is the only field of its struct. Such a struct may be a handle,
//     like unique.Handle, which is compared by that pointer.
//   - The field points to a struct that has unexported fields and no Marshal methods. Packages often
//     compare such a pointer with one of their variables, and a copy would never match.
//
// # Times
//
// A time.Time, or a type such as "type Date time.Time", can have any year and keeps its zone. It
// loses its monotonic clock reading. If the receiving machine does not know the zone, a time or a
// *time.Location gets a fixed offset instead.
//
// Maps compare their keys with ==, so use t.UTC() or t.Unix() for a time in a map key. After
// serialization, a lookup does not find:
//
//   - a time whose zone has a name, or an offset that is not whole hours (the cache warns);
//   - a plain time.Now() (no warning);
//   - a local time, in a process that has another local zone (no warning).
//
// # Changes of the type
//
// Two releases share no values if the cache detects that their value types differ. It detects when
// you, or an upgrade of Go or of a library:
//
//   - add, remove or rename a serialized field, or change its type, even inside a type argument;
//   - change a json tag inside a type that has Marshal and Unmarshal methods;
//   - add, remove, rename or change a type in Options.Types that the values can contain;
//   - change the names, numbers, types, defaults or enum values of protocol buffer fields.
//
// The releases keep sharing values if you reorder fields, change other tags, or rename a type that
// has no Marshal methods.
//
// # Enums and pointers
//
// An integer type with Marshal and Unmarshal methods is sent by name, so that a deploy may renumber
// its constants. However, a value above 2^29 may be taken for a timestamp and sent as a number. Bit
// flags can be that large, so give them an unsigned type. They are then sent by name, provided that
// the name contains a letter.
//
// If a process receives the name of a constant that it does not know, it logs "cannot decode a
// peer's value", and loads the key itself. That is harmless during a deploy.
//
// An Unmarshal method may turn a name into a pointer to a package variable, such as a currency. The
// cache restores that pointer even if all the struct's fields are exported. The method must set the
// pointer in every value that refers to the variable. If it does so only for some amounts of money,
// for example, Get may return a changed value. A process whose release lacks the variable logs the
// same message as for an unknown constant, and loads the key itself.
//
// The cache can learn what such methods restore only by calling them. Each load and Set therefore
// calls the methods of every type that is or contains an enum or a pointer. With JSON methods, that
// takes many times as long as the serialization itself. If the methods of a type T restore no
// constants or variables, you can save that time: cache a "type cachedT T", which has no methods,
// or use [TypeAs].
//
// [how values are serialized]: https://github.com/peercache/peercache/blob/main/docs/values.md
type Codec struct {
	// Marshal serializes v, which has the cache's value type V. The cache copies the result.
	Marshal func(v any) ([]byte, error)

	// Unmarshal deserializes data into v, which is a *V. It must not modify data, or keep it after
	// returning.
	Unmarshal func(data []byte, v any) error
}

var (
	// JSON serializes values with encoding/json. Unlike the default serialization, it changes some
	// values: unexported fields are dropped, a number in an interface becomes a float64, and a time
	// loses the name of its zone.
	JSON = Codec{Marshal: json.Marshal, Unmarshal: json.Unmarshal}

	// Proto serializes protocol buffer messages that were generated for either
	// google.golang.org/protobuf or github.com/golang/protobuf. You do not need it to cache
	// messages, because the default serialization handles them too.
	Proto = Codec{Marshal: marshalProto, Unmarshal: unmarshalProto}
)

// marshalProto is Proto.Marshal. It accepts a message of either protobuf API: MessageV1 belongs to
// github.com/golang/protobuf, and MessageV2 to google.golang.org/protobuf.
func marshalProto(v any) ([]byte, error) {
	m, ok := v.(protoadapt.MessageV1)
	if !ok {
		m2, ok := v.(protoadapt.MessageV2)
		if !ok {
			return nil, fmt.Errorf("peercache: Proto cannot encode a %T: it is not a protocol buffer message", v)
		}
		m = protoadapt.MessageV1Of(m2)
	}
	if err := codec.CheckNesting(v); err != nil {
		return nil, fmt.Errorf("peercache: Proto cannot encode a %T: %w", v, err)
	}
	return proto.Marshal(m)
}

// unmarshalProto is Proto.Unmarshal. v is either a message, such as a *pb.User, or a pointer to
// one, such as a **pb.User. A cache passes the second form, because it passes a *V and V is a
// message pointer.
func unmarshalProto(data []byte, v any) error {
	switch m := v.(type) {
	case protoadapt.MessageV1:
		return proto.Unmarshal(data, m)
	case protoadapt.MessageV2:
		return proto.Unmarshal(data, protoadapt.MessageV1Of(m))
	}

	// v is not a message, so it must point to one. Decode into a new message, and store that in *v.
	ptr := reflect.ValueOf(v)
	if ptr.Kind() != reflect.Pointer || ptr.IsNil() || // there is no *v
		ptr.Elem().Kind() != reflect.Pointer || !isProto(ptr.Elem().Interface()) { // *v is not a message
		return fmt.Errorf("peercache: Proto cannot decode into a %T: it does not point to a protocol buffer message", v)
	}
	msg := reflect.New(ptr.Elem().Type().Elem())
	if err := unmarshalProto(data, msg.Interface()); err != nil {
		return err
	}
	ptr.Elem().Set(msg)
	return nil
}

func isProto(v any) bool {
	switch v.(type) {
	case protoadapt.MessageV1, protoadapt.MessageV2:
		return true
	}
	return false
}

// checkCodec panics if c has only one of its two functions.
func checkCodec(c Codec) {
	if (c.Marshal == nil) != (c.Unmarshal == nil) {
		panic(errors.New("peercache: Options.Codec needs both Marshal and Unmarshal"))
	}
}

// codecsOf builds the two internal codecs of a cache: one for its values, which uses o.Codec if
// that is set, and one for its loader's errors. If an option or a part of V cannot work, err names
// it.
func codecsOf[V any](
	o *Options, log *cachelog.Log,
) (values valuecodec.Codec[V], errs *errorcodec.Codec, err error) {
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
