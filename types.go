package peercache

import (
	"fmt"
	"reflect"

	"github.com/peercache/peercache/internal/typed/codec"
)

// A Type tells a cache how to serialize one Go type that needs special handling. Create one with
// [TypeOf] or [TypeAs], and list it in [Options].Types.
type Type struct{ listed codec.Type }

// TypeOf declares that an interface in a cached value may hold a T, so that the T keeps its type
// when the value is serialized:
//
//	opts := &peercache.Options{Types: []peercache.Type{peercache.TypeOf[Circle](), peercache.TypeOf[*Polygon]()}}
//
// This works for fields of type any, and for interfaces with methods. T must be exactly the type
// that the interface holds: Circle, *Circle and []Circle are three different types. Values of type
// T are serialized by the usual rules. New panics if they cannot be, or if T is itself an
// interface.
//
// Processes identify T by its package and name.
//
// These types need no listing:
//
//   - the predeclared types, time.Time, and unnamed slices and maps of these, such as
//     map[string]any;
//   - json.Number, url.Values, *x509.Certificate, and RSA, ECDSA and Ed25519 keys.
//
// Any other unlisted type in an any normally arrives as encoding/json would decode it, and the
// cache logs one warning for each such type.
//
// If an interface with methods holds an unlisted type, the load or Set fails.
func TypeOf[T any]() Type { return Type{codec.TypeOf(reflect.TypeFor[T]())} }

// TypeAs makes a cache serialize all values of type T with the given functions, while the rest of
// the cached value uses the default serialization. Use it for a type from another package if New
// rejects that type, or if the log warns that serialization changes it:
//
//	peercache.TypeAs(
//		func(h unique.Handle[string]) ([]byte, error) { return []byte(h.Value()), nil },
//		func(b []byte) (unique.Handle[string], error) { return unique.Make(string(b)), nil },
//	)
//
// The functions replace T's own Marshal methods. To send only a part of T, have them leave out the
// rest. TypeAs panics if either function is nil.
//
// The functions are used wherever a T occurs: as the whole value, in a field, behind a pointer, in
// a map, in an interface, or in an error listed in Options.Errors. If T is an interface, they are
// used for the fields and elements that are declared with that type. They are not used in a field
// that a tag leaves out. Nor are they used inside another type that is serialized by its own
// Marshal methods; in that case, call TypeAs for the outer type instead.
//
// The functions are called concurrently. They are not called for the zero value of T, such as a nil
// pointer, unless T is a struct that contains a lock or another field from package sync or
// sync/atomic. unmarshal may keep its argument.
//
// The cache compares a sample of values with their deserialized copies, and logs the first field
// that the functions change. The message may include up to 24 characters of a map key, but never a
// field's content. The check can miss fields of a struct that has a lock.
//
// The cache cannot detect that a deploy changes the format that the functions use. Change
// [Options].Version in such a deploy.
func TypeAs[T any](marshal func(T) ([]byte, error), unmarshal func([]byte) (T, error)) Type {
	if marshal == nil || unmarshal == nil {
		panic(fmt.Sprintf("peercache: TypeAs[%v] needs both functions", reflect.TypeFor[T]()))
	}
	return Type{codec.TypeAs(marshal, unmarshal)}
}

// listedTypes converts o.Types into the form that the value and error codecs take. If an element is
// invalid, the error names it.
func (o *Options) listedTypes() (*codec.Types, error) {
	list := make([]codec.Type, len(o.Types))
	for i, t := range o.Types {
		list[i] = t.listed
	}
	types, err := codec.NewTypes(list)
	if err != nil {
		return nil, fmt.Errorf("in Options.Types, %w", err)
	}
	return types, nil
}
