package codec

import (
	"reflect"
	"slices"
	"strings"
	"sync"
)

// Which fields of a struct are encoded, count in the fingerprint, and are measured.

// A field is a field of a struct. An embedded struct is one field, named after its type.
type field struct {
	name     string
	index    int
	shape    *shape
	exported bool
	private  bool // unexported, and not embedded

	// Both are true for a field that this package encodes.
	measured  bool // and compared
	described bool // by the fingerprint

	audited bool // in the view whole: compared with the loader's value, see difference.go
}

// of returns the field of an addressable struct. It can be read and set even if it is unexported.
func (f *field) of(v reflect.Value) reflect.Value {
	v = v.Field(f.index)
	if f.exported {
		return v
	}
	return reflect.NewAt(v.Type(), v.Addr().UnsafePointer()).Elem()
}

var syncMapType = reflect.TypeFor[sync.Map]()

func (p *planner) withFields(s *shape) {
	for f := range s.t.Fields() {
		fate, in := fateOf(s.t, f), s.view
		planned := field{name: f.Name, index: f.Index[0], exported: f.IsExported(), private: fate == private}
		switch {
		case in == whole:
			planned.measured = f.Name != "_"
			// Beside a lock, another goroutine may be changing a cached result, or a map.
			planned.audited = fate != skipped && (!hasLock(s.t) || f.IsExported() && isPlain(f.Type, false, nil))
		case in == asJSON:
			planned.measured = fate == travels
		case !in.isOurs():
			if in == opaque && fate == private {
				in = hidden
			}
			// Any field may be sent, and so is measured. But a struct with a lock may be shared and changing,
			// like a registry that a value points to. To walk its maps could end the process.
			planned.measured = (fate == travels || fate == private) && (in == opaque || !hasLock(s.t))
			// Reflection shows type arguments only in the fields that have them. Other unexported fields
			// would make the fingerprint depend on the versions of Go and of libraries.
			generic := s.t.Name() == "" || strings.Contains(s.t.Name(), "[")
			planned.described = (f.IsExported() || f.Anonymous || generic) && !holdsNoData(s.t, f)
		case fate == private && p.whyNotData(s.t, f) != "":
			if s.fault == nil {
				s.fault = &fault{field: f.Name, is: "is unexported and " + p.whyNotData(s.t, f)}
			}
		case fate == travels, fate == private:
			planned.measured, planned.described = true, true
		case isDropped(s.t, f):
			s.dropped = append(s.dropped, planned)
		}
		if planned.measured || planned.described {
			planned.shape = p.shape(f.Type, in)
			s.fields = append(s.fields, planned)
		}
	}
}

// whyNotData returns why a copy of an unexported field might not work in another process, or "". The author of the
// struct has not promised that it does. The type of the field is checked like that of any other field. The cases are:
//
//   - The field is in a struct that has a lock or an atomic, or it contains or points to a struct that has one. Another
//     goroutine may be changing that data.
//   - The field is a pointer whose identity may matter: it is the only field of its struct, as in unique.Handle, or it
//     points to a struct with unexported fields and no Marshal methods.
//   - The field is a uintptr.
func (p *planner) whyNotData(in reflect.Type, f reflect.StructField) string {
	switch t := f.Type; {
	case hasLock(in) || in.PkgPath() == "sync/atomic":
		return "may be changing, because its struct has a lock or is atomic"
	case t == locationType, p.types.functionsOf(t) != nil:
		return ""
	case t.Kind() == reflect.Uintptr:
		return "an address"
	case t.Kind() == reflect.Pointer && (in.Size() == t.Size() || p.isOpaqueObject(t.Elem())):
		// A struct of one pointer is a handle, like unique.Handle, and is compared by that pointer.
		return "a pointer whose identity may matter"
	default:
		return ""
	}
}

// isOpaqueObject reports whether a type is a struct that shows no way to copy it. Packages compare pointers to such
// structs with their own variables.
func (p *planner) isOpaqueObject(t reflect.Type) bool {
	if t.Kind() != reflect.Struct || isTime(t) || hasPair(t) || isMessage(t) || p.types.functionsOf(t) != nil {
		return false
	}
	return t.Size() == 0 || hasUnexportedData(t)
}

// A fate is what the declaration of a field says about encoding it.
type fate uint8

const (
	travels fate = iota
	skipped      // it holds no data, or a tag says so
	leftOut      // it is exported, but tagged json:"-" and not plain
	private      // it is unexported, and encoded if it is data: see whyNotData
)

func fateOf(in reflect.Type, f reflect.StructField) fate {
	switch {
	case isSkipped(in, f):
		return skipped
	case f.Tag.Get("json") == "-" && !isPlain(f.Type, false, nil):
		return leftOut
	case f.IsExported(), f.Anonymous:
		return travels
	default:
		return private
	}
}

func isSkipped(in reflect.Type, f reflect.StructField) bool {
	return holdsNoData(in, f) || isKeptBack(f) || !f.IsExported() && f.Tag.Get("json") == "-"
}

// isKeptBack reports whether the user has agreed that a field arrives as zero.
func isKeptBack(f reflect.StructField) bool { return f.Tag.Get("peercache") == "-" }

// isDropped reports whether a field that is not encoded may be missed.
func isDropped(in reflect.Type, f reflect.StructField) bool {
	return !isKeptBack(f) && (!holdsNoData(in, f) || f.Type == syncMapType && f.IsExported())
}

// holdsNoData reports whether a field is padding, a marker, or a lock or a part of one.
func holdsNoData(in reflect.Type, f reflect.StructField) bool {
	return f.Name == "_" || f.Type.PkgPath() == "sync" && f.Type.Kind() == reflect.Struct ||
		!f.IsExported() && (f.Type.Size() == 0 || in.PkgPath() == "sync")
}

// hasUnexportedData reports whether a type is a struct with such a field, whatever its tags are.
func hasUnexportedData(t reflect.Type) bool {
	return hasField(t, func(f reflect.StructField) bool {
		return !f.IsExported() && !holdsNoData(t, f) && fateOf(t, f) != travels
	})
}

// isPlain reports whether a type is made of booleans, numbers, strings and times, and of slices, arrays and
// structs of these. Such a field is data. Any other may lead to a parent, a database or a cache, and so may a
// type that contains itself. outer are the types above t, and inPair says that one has a pair of marshalers.
func isPlain(t reflect.Type, inPair bool, outer []reflect.Type) bool {
	if slices.Contains(outer, t) {
		return false
	}
	outer, inPair = append(outer, t), inPair || fallbackPairOf(t) != nil
	switch {
	case t == timeType:
		return true
	case t.Kind() == reflect.Slice, t.Kind() == reflect.Array:
		return isPlain(t.Elem(), inPair, outer)
	case t.Kind() == reflect.Struct:
		return !hasField(t, func(f reflect.StructField) bool {
			reachable := f.IsExported() || f.Anonymous || inPair
			return !isSkipped(t, f) && !(reachable && isPlain(f.Type, inPair, outer))
		})
	default:
		return isScalar(t)
	}
}

// hasLock reports whether a struct has a field from package sync or sync/atomic. The internal state of a
// protocol buffer message has an array of no locks.
func hasLock(t reflect.Type) bool {
	return hasField(t, func(f reflect.StructField) bool {
		of := pointee(f.Type)
		if of.Kind() == reflect.Array {
			of = of.Elem()
		}
		return of.PkgPath() == "sync" || of.PkgPath() == "sync/atomic"
	})
}

// containsLock is hasLock for a struct and the structs within its own bytes.
func containsLock(t reflect.Type) bool {
	return hasLock(t) || hasField(t, func(f reflect.StructField) bool { return containsLock(f.Type) })
}

// hasField reports whether a type is a struct with a field that matches.
func hasField(t reflect.Type, matches func(reflect.StructField) bool) bool {
	if t.Kind() != reflect.Struct {
		return false
	}
	for f := range t.Fields() {
		if matches(f) {
			return true
		}
	}
	return false
}
