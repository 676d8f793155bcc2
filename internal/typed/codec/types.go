package codec

import (
	"encoding/binary"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/zeebo/xxh3"
)

// A Type is a type that the user has listed. Its values keep their type in an interface.
type Type struct {
	t         reflect.Type
	functions *pair // nil unless they encode the type
}

// TypeOf returns the Type of a type that is encoded as usual.
func TypeOf(t reflect.Type) Type { return Type{t: t} }

// TypeAs returns the Type of a T that two functions encode. They never see the zero value.
func TypeAs[T any](marshal func(T) ([]byte, error), unmarshal func([]byte) (T, error)) Type {
	t := reflect.TypeFor[T]()
	return Type{t, &pair{
		name:    "TypeAs[" + t.String() + "]",
		marshal: func(p any) ([]byte, error) { return marshal(*p.(*T)) },
		unmarshal: func(p any, data []byte) (err error) {
			*p.(*T), err = unmarshal(data)
			return err
		},
	}}
}

// name is how other processes know the type. String alone has only the last part of the package's path.
func (t Type) name() string { return pointee(t.t).PkgPath() + " " + t.t.String() }

// code names the type in an interface. It does not depend on the other types of the list.
func (t Type) code() string {
	return string(binary.BigEndian.AppendUint64([]byte{listedCode}, xxh3.HashString(t.name())))
}

// Types are the listed types of one cache, and the shapes that follow from them. They are safe for concurrent use.
type Types struct {
	listed []Type          // in the order of their names
	shapes [views]sync.Map // of *shape, by reflect.Type
}

// noTypes is shared by all caches that list none.
var noTypes = new(Types)

// NewTypes returns the Types of a list. The error names an element that cannot work.
func NewTypes(list []Type) (*Types, error) {
	if len(list) == 0 {
		return noTypes, nil
	}
	ts := new(Types)
	for i, t := range list {
		if err := ts.add(t); err != nil {
			return nil, fmt.Errorf("element %d: %w", i, err)
		}
	}
	for _, t := range ts.listed {
		if err := check(ts.shapeOf(t.t, travelling), "").err; err != nil {
			return nil, err
		}
	}
	return ts, nil
}

func (ts *Types) add(t Type) error {
	switch {
	case t.t == nil:
		return errors.New("it is not a result of TypeOf or TypeAs")
	case t.t.Kind() == reflect.Interface && t.functions == nil:
		return fmt.Errorf("%v is an interface: list the types that implement it", t.t)
	}
	i, found := slices.BinarySearchFunc(ts.listed, t, func(a, b Type) int { return strings.Compare(a.name(), b.name()) })
	switch {
	case !found:
		ts.listed = slices.Insert(ts.listed, i, t)
	case ts.listed[i].t != t.t:
		return fmt.Errorf("two types are named %v, and other processes know a type by its name: rename one", t.t)
	case ts.listed[i].functions == nil:
		ts.listed[i] = t
	case t.functions != nil && t.functions != ts.listed[i].functions:
		return fmt.Errorf("%v has functions already", t.t)
	}
	return nil
}

// HasFunctions reports whether two functions encode a type.
func (ts *Types) HasFunctions(t reflect.Type) bool { return ts.functionsOf(t) != nil }

// functionsOf returns the functions that encode a type, or nil. The user's replace those that are built in.
func (ts *Types) functionsOf(t reflect.Type) *pair {
	for _, list := range [][]Type{ts.listed, builtInFunctions} {
		for _, listed := range list {
			if listed.t == t && listed.functions != nil {
				return listed.functions
			}
		}
	}
	return nil
}
