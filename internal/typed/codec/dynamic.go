package codec

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// Values in an interface. A code names the type of a value if every program has that type, or if the user has listed
// it. A value of any other type is encoded as JSON, and arrives as unmarshalAny decodes it.

// A code is a letter for one of basicTypes, or sliceCode and the code of the elements, or mapCode and those
// of the keys and the elements. Those of builtInTypes and of listed types stand alone.
const (
	nilCode     = ""
	jsonCode    = "?"
	sliceCode   = '['
	mapCode     = '{'
	builtInCode = '!'
	listedCode  = '#'
	firstCode   = 'a'

	// numberMark begins the JSON of a json.Number, and no other. A code of its own would keep releases up to
	// v0.2.0 from decoding the value.
	numberMark = " "

	// maxCode bounds the work for a type that a peer names. It is enough for 15 levels of maps (arbitrary).
	maxCode = 32
)

// basicTypes are in the order of their codes.
var basicTypes = []reflect.Type{
	reflect.TypeFor[any](), reflect.TypeFor[bool](), reflect.TypeFor[string](), reflect.TypeFor[time.Time](),
	reflect.TypeFor[int](), reflect.TypeFor[int8](), reflect.TypeFor[int16](), reflect.TypeFor[int32](), reflect.TypeFor[int64](),
	reflect.TypeFor[uint](), reflect.TypeFor[uint8](), reflect.TypeFor[uint16](), reflect.TypeFor[uint32](), reflect.TypeFor[uint64](),
	reflect.TypeFor[uintptr](), reflect.TypeFor[float32](), reflect.TypeFor[float64](),
	reflect.TypeFor[complex64](), reflect.TypeFor[complex128](),
}

var (
	numberType = reflect.TypeFor[json.Number]()
	objectType = reflect.TypeFor[map[string]any]()
	listType   = reflect.TypeFor[[]any]()
)

// codeOf returns the code that a type has without being listed, or "".
func codeOf(t reflect.Type) string {
	for code, builtIn := range builtInTypes {
		if t == builtIn {
			return code
		}
	}
	return basicCodeOf(t)
}

func basicCodeOf(t reflect.Type) string {
	if i := slices.Index(basicTypes, t); i >= 0 {
		return string(rune(firstCode + i))
	}
	var parts []string
	switch {
	case t.Name() == "" && t.Kind() == reflect.Slice:
		parts = []string{string(sliceCode), basicCodeOf(t.Elem())}
	case t.Name() == "" && t.Kind() == reflect.Map:
		parts = []string{string(mapCode), basicCodeOf(t.Key()), basicCodeOf(t.Elem())}
	}
	if code := strings.Join(parts, ""); len(code) <= maxCode && !slices.Contains(parts, "") {
		return code
	}
	return ""
}

// parseCode returns the type whose code begins a string, or nil.
func parseCode(code string) (t reflect.Type, rest string) {
	if code == "" {
		return nil, ""
	}
	switch c := code[0]; {
	case c == sliceCode:
		if elem, rest := parseCode(code[1:]); elem != nil {
			return reflect.SliceOf(elem), rest
		}
	case c == mapCode:
		key, rest := parseCode(code[1:])
		if elem, rest := parseCode(rest); elem != nil && key.Comparable() {
			return reflect.MapOf(key, elem), rest
		}
	case c >= firstCode && int(c-firstCode) < len(basicTypes):
		return basicTypes[c-firstCode], code[1:]
	}
	return nil, ""
}

// maxForeignTypes bounds the types that only peers have named. Package reflect never frees a type that it has
// made. Programs have a few (arbitrary).
const maxForeignTypes = 256

var (
	shapesByCode sync.Map // of *shape; shapeOf adds them
	foreignTypes atomic.Int64
)

// shapeOfCode returns the shape of the type with a code, or nil.
func shapeOfCode(code string) *shape {
	if s, ok := shapesByCode.Load(code); ok {
		return s.(*shape)
	}
	if t, ok := builtInTypes[code]; ok {
		return shapeOf(t, travelling)
	}
	if len(code) > maxCode || code[0] == builtInCode || code[0] == listedCode || len(code) > 1 && foreignTypes.Add(1) > maxForeignTypes {
		return nil
	}
	t, rest := parseCode(code)
	if t == nil || rest != "" {
		return nil
	}
	return shapeOf(t, travelling)
}

// A member is a type that keeps its type in an interface.
type member struct {
	code  string
	shape *shape
}

// memberOf returns the member for a value's type in the interface s.
func (s *shape) memberOf(t reflect.Type) (member, bool) {
	for _, m := range s.members {
		if m.shape.t == t {
			return m, true
		}
	}
	return s.unlistedMember(shapeOf(t, travelling))
}

// memberWith returns the member with a code, which a peer has sent.
func (s *shape) memberWith(code string) (member, bool) {
	for _, m := range s.members {
		if m.code == code {
			return m, true
		}
	}
	return s.unlistedMember(shapeOfCode(code))
}

// unlistedMember returns the member for a result of shapeOf or shapeOfCode.
func (s *shape) unlistedMember(of *shape) (member, bool) {
	switch {
	case of == nil || of.code == "":
		return member{}, false
	case of.code[0] == builtInCode:
		return member{of.code, of}, s.view != asKey // none is found again as a key
	case s.types != noTypes: // the interfaces in it know the listed types
		return member{of.code, s.types.shapeOf(of.t, travelling)}, true
	default:
		return member{of.code, of}, true
	}
}

// shapeWithin returns the shape by which a value of type t in the interface s is measured and compared.
func (s *shape) shapeWithin(t reflect.Type) *shape {
	if !s.view.isOurs() {
		return shapeOf(t, s.view)
	}
	if m, ok := s.memberOf(t); ok {
		return m.shape
	}
	return shapeOf(t, asJSON)
}

// withoutName returns a value of a type like gin.H or bson.A as a map[string]any or a []any. So its elements keep their
// types, unlike in JSON.
func withoutName(v reflect.Value) (_ reflect.Value, ok bool) {
	for _, t := range []reflect.Type{objectType, listType} {
		if v.Kind() == t.Kind() && v.Type().ConvertibleTo(t) {
			return v.Convert(t), true
		}
	}
	return v, false
}

func (e *encoder) dynamic(s *shape, v reflect.Value) error {
	if v.IsNil() {
		e.string(nilCode)
		return nil
	}
	v = v.Elem()
	if m, ok := s.memberOf(v.Type()); ok {
		return e.member(m, v)
	}
	if v.Type() == numberType {
		e.string(jsonCode)
		e.string(numberMark + v.String())
		return nil
	}
	if s.t.NumMethod() > 0 {
		return fmt.Errorf("holds a %v, which is not listed; fix: add TypeOf[%[1]v]() to Options.Types", v.Type())
	}
	if unnamed, ok := withoutName(v); ok {
		e.note(TypeLost, v.Type())
		m, _ := s.memberOf(unnamed.Type())
		return e.member(m, unnamed)
	}
	return e.json(s, v)
}

func (e *encoder) member(m member, v reflect.Value) error {
	e.string(m.code)
	if m.code[0] == listedCode { // structs and marshalers need an address
		v = copyOf(v)
	}
	return e.value(m.shape, v)
}

// json encodes a value whose type is lost in the interface s.
func (e *encoder) json(s *shape, v reflect.Value) error {
	data, err := json.Marshal(v.Interface())
	switch {
	case s.view == asKey && (err != nil || data[0] == '{' || data[0] == '['):
		// As in the metadata of the AWS SDK. Only the package that has declared the type could find such an entry.
		e.note(EntryLost, v.Type())
		e.hasLostKey = true
		return nil //nolint:nilerr // the loss is reported instead
	case err == nil && !json.Valid(data):
		err = errTooDeep // encoding/json writes more levels than it reads
	}
	if err != nil {
		return fmt.Errorf("holds a %v, which is not listed: %w; fix: add it to Options.Types, with TypeOf or TypeAs", v.Type(), err)
	}
	e.note(TypeLost, v.Type())
	e.string(jsonCode)
	e.string(string(data))
	return nil
}

func (d *decoder) dynamic(s *shape, v reflect.Value) {
	switch code := d.string(); code {
	case nilCode:
	case jsonCode:
		d.json(v)
	default:
		m, ok := s.memberWith(code)
		switch {
		case !d.require(ok):
		case code[0] != listedCode && s.t.NumMethod() == 0:
			d.box(m.shape, v)
		case d.require(m.shape.t.Implements(s.t)):
			d.boxAny(m.shape, v)
		}
	}
}

func (d *decoder) json(v reflect.Value) {
	text := d.string()
	var decoded any
	if digits, ok := strings.CutPrefix(text, numberMark); ok {
		decoded = json.Number(digits)
	} else {
		var err error
		decoded, err = unmarshalAny(text)
		d.fail(err)
	}
	if decoded != nil && d.require(reflect.TypeOf(decoded).Implements(v.Type())) {
		v.Set(reflect.ValueOf(decoded))
	}
}

// box decodes a value whose type is not listed into an empty interface. Reflection would allocate twice for it, and also for booleans and
// small integers, which Go keeps in a table.
func (d *decoder) box(s *shape, v reflect.Value) {
	switch s.t.Kind() {
	case reflect.Bool:
		v.Set(reflect.ValueOf(d.uint() != 0))
	case reflect.Int64:
		v.Set(reflect.ValueOf(d.int()))
	case reflect.Float64:
		v.Set(reflect.ValueOf(d.float()))
	case reflect.String:
		v.Set(reflect.ValueOf(d.string()))
	case reflect.Int:
		n := d.int()
		d.require(int64(int(n)) == n)
		v.Set(reflect.ValueOf(int(n)))
	default:
		d.boxAny(s, v)
	}
}

// boxAny decodes a value of any type into an interface.
func (d *decoder) boxAny(s *shape, v reflect.Value) {
	elem := reflect.New(s.t).Elem()
	d.value(s, elem)
	v.Set(elem)
}
