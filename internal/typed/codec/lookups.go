package codec

import (
	"fmt"
	"net/url"
	"reflect"
	"slices"
	"strings"
)

// Which types have an unmarshaler that may look something up in its program, so that no copy of their parts would do.
// Only a value shows whether it does: see enum.go and restore.go.
//
// Constants keep their meaning within two kinds of types, if the type's methods write their names:
//
//   - A struct of one integer, such as struct{ n int }, unless it has only gob methods. With text methods, the struct may
//     also have some strings.
//   - A type that contains a named integer type, such as a User with a Role, a []Role or a map[Role]bool.
//
// That has limits, which do not apply to an enum with a type and methods of its own:
//
//   - Any other plain int, and the index of an array, are sent as numbers, even if the methods write names for them.
//   - An int64 or uint64 counts as an ID, unless it is the only field of the struct, or its type has a String method.
//   - If the methods reject a value, its numbers are sent unchecked. If they lose a part of the value, a process with other
//     numbers may refuse it.

// lookups says what the unmarshaler of a type may look up.
type lookups struct {
	pointers  bool // to variables of its package, which callers compare with ==
	constants bool // whose numbers may differ in the next version of the program

	isEnumStruct bool // all fields together are one constant
}

func (l lookups) exist() bool { return l.pointers || l.constants }

// settledPackages, with the packages beneath them, have types with marshalers that are plain data: their methods look up
// no variables, and their constants keep their numbers. These types are frequent, and would be several times slower
// if their methods were tried. A change of the list changes fingerprints.
var settledPackages = []string{
	"crypto", "io/fs", "log/slog", "math/big", "net/netip", "net/url", "regexp", "time",
	"github.com/jackc/pgx/v5/pgtype", "go.mongodb.org/mongo-driver", "gorm.io", "k8s.io/api", "k8s.io/apimachinery",
}

// isSettled reports whether a type is plain data for certain. A generic type is not: its arguments are the user's.
func isSettled(t reflect.Type) bool {
	path := t.PkgPath() + "/"
	return isTime(t) || !strings.Contains(t.Name(), "[") &&
		slices.ContainsFunc(settledPackages, func(p string) bool { return strings.HasPrefix(path, p+"/") })
}

// lookupsOf returns the lookups of a pair whose preferred shape is chosen.
func lookupsOf(s *shape) lookups {
	if s.locked || isSettled(s.t) {
		return lookups{}
	}
	// With a single pair, only the zero value is encoded without it, and that refers to nothing.
	f := lookupFinder{followsReferences: s.preferred != nil, seen: make(map[*shape]bool)}
	if parts := s.byParts(); parts != nil {
		f.visit(parts)
	} else {
		f.visit(s.elem)
	}
	f.isEnumStruct = isEnumStruct(s.t) && s.pair != gobPair // gob is no format for names
	f.constants = f.constants || f.isEnumStruct
	return f.lookups
}

type lookupFinder struct {
	lookups
	followsReferences bool
	seen              map[*shape]bool
}

func (f *lookupFinder) visit(s *shape) {
	switch {
	case s == nil, f.seen[s], s.isEnum, s.kind == messageKind, isSettled(s.t):
		return
	case s.kind == pairKind:
		f.visit(s.byParts())
		return
	case !f.followsReferences && s.t.Kind() != reflect.Struct && s.t.Kind() != reflect.Array && !isScalar(s.t):
		return
	}
	f.seen[s] = true
	f.constants = f.constants || holdsConstants(s)
	f.pointers = f.pointers || s.kind == locationKind || mayBeLookedUp(s)
	if f.followsReferences && !s.view.isOurs() { // binary methods encode this part, and may bypass its own methods
		f.constants = f.constants || isEnumStruct(s.t) && fallbackPairOf(s.t) != nil
		f.pointers = f.pointers || s.kind == interfaceKind && s.t.NumMethod() > 0
	}
	f.visit(s.key)
	f.visit(s.elem)
	for _, field := range s.fields {
		f.visit(field.shape)
	}
	for _, m := range s.members {
		f.visit(m.shape)
	}
}

// mayBeLookedUp reports whether a shape is a pointer whose identity may matter. Times and big numbers are compared by
// their methods, and the user of a URL has a pointer only because it is optional.
func mayBeLookedUp(s *shape) bool {
	if s.kind != pointerKind {
		return false
	}
	to := s.t.Elem()
	return !isTime(to) && to.PkgPath() != "math/big" && to != reflect.TypeFor[url.Userinfo]()
}

// holdsConstants reports whether a shape without parts is a constant, or a list of constants of one byte.
func holdsConstants(s *shape) bool {
	if s.kind == bytesKind || s.kind == byteArrayKind {
		return mayBeConstant(s.t.Elem())
	}
	return s.kind < arrayKind && mayBeConstant(s.t)
}

// mayBeConstant reports whether a type is an enum, or a named integer to which the marshalers of an outer type may give
// names. One of 64 bits without a String method is taken for an ID or an amount.
func mayBeConstant(t reflect.Type) bool {
	if !isInteger(t) || t.PkgPath() == "" || isSettled(t) || isEnum(t) {
		return isEnum(t)
	}
	return !has64Bits(t) || reflect.PointerTo(t).Implements(reflect.TypeFor[fmt.Stringer]())
}

// isEnumStruct reports whether a type is like struct{ n int }, or has text methods and is like struct{ ID int; Name string }.
// Both are ways to declare an enum. Beside other fields, an integer of 64 bits is taken for an ID or an amount.
func isEnumStruct(t reflect.Type) bool {
	var integers []reflect.Type
	others := 0
	for i := 0; t.Kind() == reflect.Struct && i < t.NumField(); i++ {
		switch f := t.Field(i); {
		case holdsNoData(t, f):
		case isInteger(f.Type) && !isSettled(f.Type):
			integers = append(integers, f.Type)
		case f.Type.Kind() == reflect.String:
			others++
		default:
			return false
		}
	}
	return len(integers) == 1 && (others == 0 || textPair.isOf(t) && !has64Bits(integers[0]))
}

func isInteger(t reflect.Type) bool { return reflect.Int <= t.Kind() && t.Kind() <= reflect.Uint64 }

// has64Bits is false for int and uint, so that fingerprints do not depend on the machine.
func has64Bits(t reflect.Type) bool { return t.Kind() == reflect.Int64 || t.Kind() == reflect.Uint64 }
