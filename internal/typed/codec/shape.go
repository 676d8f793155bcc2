package codec

import (
	"encoding/json"
	"reflect"
	"time"
)

// A shape describes a type. It never changes once shapeOf has returned it, except that its delegations grow.
type shape struct {
	t    reflect.Type
	kind kind
	view view

	key     *shape  // of a map
	elem    *shape  // of an array, pointer, slice or map; of a pair or a message, the same type from within
	fields  []field // of a struct, in the order of their names
	dropped []field // of a struct: those that hold data and are not encoded, without the tag peercache:"-". They have no shape

	pair      *pair
	preferred *shape  // of a pair: a more exact encoding of the type. The pair is then only for the values that it fails
	isEnum    bool    // of a pair: it is for all values that have a name, and preferred for the others. See enum.go
	lookups   lookups // of any other pair

	delegations *delegations // of a pair with lookups: see copied.go

	types   *Types   // of an interface
	members []member // of an interface: those of types that implement it

	fault *fault // why values of the type cannot be encoded

	code           string       // names the type in an interface without being listed; "" for most types
	entries        reflect.Type // of a map: a slice of structs of a key and an element
	hasPair        bool         // so the type can be encoded, whatever its parts are
	hasUnmarshaler bool         // it declares UnmarshalJSON, and has no pair
	derives        bool         // that method may restore a dropped field: see derive.go
	locked         bool         // of a pair: the value has a lock, so only its methods may read it
	mayBeConstant  bool         // see holdsConstants
	mayHoldLookups bool         // a value may have a pointer or a constant that a trial finds
	hasKeptBack    bool         // of a struct: a field is tagged peercache:"-"
	recursive      bool         // a message can contain itself
	shareable      bool         // a pointer, slice or map is sent once, however often a value refers to it
	flat           bool         // a value keeps nothing alive beyond its own bytes
	least          int          // bytes that a value takes at least, without what it refers to
}

type kind uint8

const (
	otherKind kind = iota // functions, channels and unsafe pointers
	boolKind
	intKind
	uintKind
	floatKind
	complexKind
	locationKind
	timeKind
	stringKind
	bytesKind
	byteArrayKind

	// The kinds from here on have parts.
	arrayKind
	structKind
	pointerKind
	sliceKind
	mapKind
	interfaceKind
	pairKind
	messageKind
)

// A view says what is known of the way in which a type is encoded.
type view uint8

const (
	travelling view = iota // this package encodes it
	asKey                  // the same, in the key of a map, which must be found again
	asJSON                 // encoding/json encodes it, and so leaves out unexported fields
	inMessage              // it is a part of a protocol buffer message
	opaque                 // the user's code encodes it, and may send any field
	hidden                 // opaque, and beneath an unexported field
	whole                  // an unmarshaler has just made it, so all its fields can be read
	views
)

// isOurs reports whether this package encodes the type.
func (in view) isOurs() bool { return in <= asKey }

var (
	timeType       = reflect.TypeFor[time.Time]()
	locationType   = reflect.TypeFor[*time.Location]()
	rawMessageType = reflect.TypeFor[json.RawMessage]()
)

// finish sets what depends on the parts within a value's own bytes. These cannot contain the value.
func (s *shape) finish() {
	if s.least > 0 {
		return
	}
	s.mayBeConstant, s.hasKeptBack = holdsConstants(s), hasField(s.t, isKeptBack)
	switch s.kind {
	case arrayKind:
		s.elem.finish()
		s.flat, s.least = s.elem.flat, s.t.Len()*s.elem.least
	case structKind:
		s.flat = true
		for _, f := range s.fields {
			f.shape.finish()
			s.flat = s.flat && (f.shape.flat || !f.measured)
			s.least += f.shape.least
		}
	case byteArrayKind:
		s.flat, s.least = true, s.t.Len()
	default:
		s.flat = s.kind <= timeKind || s.isEnum && s.preferred.kind <= timeKind
	}
	s.least = max(s.least, 1)
}

// byParts returns the preferred shape of a pair if that encodes the value's fields or elements, and otherwise nil.
func (s *shape) byParts() *shape {
	if s.preferred == nil || s.preferred.kind == pairKind {
		return nil
	}
	return s.preferred
}

// isScalar reports whether a type is a boolean, a number or a string.
func isScalar(t reflect.Type) bool {
	return t.Kind() <= reflect.Complex128 || t.Kind() == reflect.String
}

// isTime reports whether a type is time.Time, or declared as in type Date time.Time.
func isTime(t reflect.Type) bool { return t.Kind() == reflect.Struct && t.ConvertibleTo(timeType) }

// pointee returns what a pointer points to, and any other type as it is.
func pointee(t reflect.Type) reflect.Type {
	if t.Kind() == reflect.Pointer {
		return t.Elem()
	}
	return t
}
