package peercache

import (
	"fmt"
	"reflect"

	"github.com/peercache/peercache/internal/typed/codec"
)

// A Type is an element of [Options].Types. Create one with [TypeOf] or [TypeAs].
type Type struct{ listed codec.Type }

// TypeOf says that values of type T may be in an interface, and should keep their type there:
//
//	opts := &peercache.Options{Types: []peercache.Type{peercache.TypeOf[Circle](), peercache.TypeOf[*Polygon]()}}
//
// That works for fields of type any, and also for interfaces with methods. T must be exactly the type in the interface:
// Circle, *Circle and []Circle are three types. Its values are serialized by the usual rules. New panics if that is
// impossible, or if T is itself an interface.
//
// Processes identify T by its package and name.
func TypeOf[T any]() Type { return Type{codec.TypeOf(reflect.TypeFor[T]())} }

// TypeAs serializes all values of type T with two functions, and leaves the rest of the cache's value to the default
// serialization. Use it for a type of another package that New rejects, or that the log says is changed:
//
//	peercache.TypeAs(
//		func(h unique.Handle[string]) ([]byte, error) { return []byte(h.Value()), nil },
//		func(b []byte) (unique.Handle[string], error) { return unique.Make(string(b)), nil },
//	)
//
// The functions replace T's own Marshal methods. To send only a part of T, let them leave the rest out.
//
// They are used wherever a T occurs: as the whole value, in a field, behind a pointer, in a map, in an interface, or in an
// error of Options.Errors. If T is an interface, they are used for the fields and elements that are declared with that
// type. They are not used in a field that a tag leaves out. Nor are they used inside another type that is serialized by
// its own Marshal methods: give that outer type functions instead.
//
// They are called concurrently, and never for the zero value of T, such as a nil pointer. unmarshal may keep its argument.
// TypeAs panics if a function is nil.
//
// The cache cannot detect that a deploy changes the format of the two functions, so change [Options].Version then.
func TypeAs[T any](marshal func(T) ([]byte, error), unmarshal func([]byte) (T, error)) Type {
	if marshal == nil || unmarshal == nil {
		panic(fmt.Sprintf("peercache: TypeAs[%v] needs both functions", reflect.TypeFor[T]()))
	}
	return Type{codec.TypeAs(marshal, unmarshal)}
}

// listedTypes returns Options.Types as the codecs take it. The error names an element that cannot work.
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
