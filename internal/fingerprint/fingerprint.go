// Package fingerprint compares types of values between processes. During a deploy, the old and the new
// program may have different types in the same cache. The fingerprint of a type tells whether a process can
// decode the values of another one. The same walk over the type finds the parts that JSON would lose.
package fingerprint

import (
	"cmp"
	"encoding"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"unicode"

	"github.com/zeebo/xxh3"
	"google.golang.org/protobuf/protoadapt"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Fingerprints of values whose encoding does not depend on their type.
const (
	Bytes = 0 // []byte, string and ByteView; 0 takes no room in messages
	Codec = 1 // the codec is the user's, and cannot be looked into
)

// JSON returns the fingerprint of a type whose values encoding/json encodes. The error says what JSON would
// lose of it.
func JSON(t reflect.Type) (uint64, error) {
	s, err := jsonShape(t)
	if err != nil {
		return 0, err
	}
	return s.fingerprint(), nil
}

// Proto returns the fingerprint of a message of either generation of generated code.
func Proto(v any) uint64 {
	m, ok := v.(protoadapt.MessageV2)
	if !ok {
		m = protoadapt.MessageV2Of(v.(protoadapt.MessageV1))
	}
	return messageShape(m.ProtoReflect().Descriptor(), make(map[protoreflect.FullName]*shape)).fingerprint()
}

// A shape is a type as far as the encoding depends on it. Names of Go types and of their packages
// are not a part of it, except those of types with marshalers of their own.
type shape struct {
	label string   // all but the parts
	parts []*shape // the types of fields and elements
}

// fingerprintDepth is how many levels of parts a fingerprint tells apart. With a constant, types that
// contain themselves need no special case (arbitrary: nested types have some ten levels).
const fingerprintDepth = 64

// fingerprint returns a hash of a shape that is equal in all processes. In each round, every shape
// gets the hash of its label and of its parts' last hashes.
func (s *shape) fingerprint() uint64 {
	index := map[*shape]int{s: 0}
	all := []*shape{s}
	for i := 0; i < len(all); i++ {
		for _, part := range all[i].parts {
			if _, known := index[part]; !known {
				index[part] = len(all)
				all = append(all, part)
			}
		}
	}
	hashes, next := make([]uint64, len(all)), make([]uint64, len(all))
	var buf []byte
	for range fingerprintDepth {
		for i, s := range all {
			buf = append(buf[:0], s.label...)
			for _, part := range s.parts {
				buf = binary.LittleEndian.AppendUint64(buf, hashes[index[part]])
			}
			next[i] = xxh3.Hash(buf)
		}
		hashes, next = next, hashes
	}
	return hashes[0]
}

// messageShape returns the shape of a protocol buffer message. known has the messages seen so far.
func messageShape(m protoreflect.MessageDescriptor, known map[protoreflect.FullName]*shape) *shape {
	if s := known[m.FullName()]; s != nil {
		return s
	}
	s := new(shape)
	known[m.FullName()] = s
	fields := make([]protoreflect.FieldDescriptor, m.Fields().Len())
	for i := range fields {
		fields[i] = m.Fields().Get(i)
	}
	slices.SortFunc(fields, func(a, b protoreflect.FieldDescriptor) int { return cmp.Compare(a.Number(), b.Number()) })
	var label strings.Builder
	for _, f := range fields {
		fmt.Fprintf(&label, "%d %s %v %v %t", f.Number(), f.Name(), f.Cardinality(), f.Kind(), f.HasPresence())
		if oneof := f.ContainingOneof(); oneof != nil {
			fmt.Fprintf(&label, " %s", oneof.Name())
		}
		if enum := f.Enum(); enum != nil {
			for i := range enum.Values().Len() {
				fmt.Fprintf(&label, " %s=%d", enum.Values().Get(i).Name(), enum.Values().Get(i).Number())
			}
		}
		label.WriteByte('\n')
		if f.Message() != nil {
			s.parts = append(s.parts, messageShape(f.Message(), known))
		}
	}
	s.label = label.String()
	return s
}

var (
	jsonMarshaler   = reflect.TypeFor[json.Marshaler]()
	jsonUnmarshaler = reflect.TypeFor[json.Unmarshaler]()
	textMarshaler   = reflect.TypeFor[encoding.TextMarshaler]()
	textUnmarshaler = reflect.TypeFor[encoding.TextUnmarshaler]()
	protoMessage    = reflect.TypeFor[protoadapt.MessageV2]()
	jsonNumber      = reflect.TypeFor[json.Number]()
)

// A jsonWalk finds the shape of a type whose values encoding/json encodes, and the first part that it
// would lose or cannot encode.
type jsonWalk struct {
	known map[jsonPlace]*shape
	err   error
}

// A jsonPlace is a type and how encoding/json finds it.
type jsonPlace struct {
	t reflect.Type

	// addressable says that a marshaler of the pointer is used too. It is for all but the values of
	// maps, and their fields.
	addressable bool

	// opaque says that the type, or one that contains it, has marshalers of its own. Nothing is known
	// about what they lose.
	opaque bool
}

// jsonShape returns the shape of a type for JSON. The error says what JSON would lose of it.
func jsonShape(t reflect.Type) (*shape, error) {
	w := &jsonWalk{known: make(map[jsonPlace]*shape)}
	s := w.shape(jsonPlace{t: t, addressable: true}, "")
	return s, w.err
}

// fail notes a fault of the type at a path, and its first cure, unless there is a fault already.
func (w *jsonWalk) fail(in jsonPlace, path, fault, cure string) {
	if w.err == nil && !in.opaque {
		w.err = fmt.Errorf("%s %s: %stag it `json:\"-\"`, give the type MarshalJSON and UnmarshalJSON, or set Options.Codec", path, fault, cure)
	}
}

// shape returns the shape of a type. path leads to it from V, and is empty above the first struct.
func (w *jsonWalk) shape(p jsonPlace, path string) *shape {
	if s := w.known[p]; s != nil {
		return s
	}
	s := new(shape)
	w.known[p] = s
	t := p.t
	pointer := reflect.PointerTo(t)
	custom := ""
	if t.Kind() != reflect.Pointer && t.Kind() != reflect.Interface { // a pointer's are found at its element
		marshals := t.Implements(jsonMarshaler) || t.Implements(textMarshaler) ||
			p.addressable && (pointer.Implements(jsonMarshaler) || pointer.Implements(textMarshaler))
		unmarshals := pointer.Implements(jsonUnmarshaler) || pointer.Implements(textUnmarshaler)
		if marshals || unmarshals {
			custom = t.String() + " "
		}
		if marshals && hidesFields(t, "Marshal") || unmarshals && hidesFields(t, "Unmarshal") {
			w.fail(p, cmp.Or(path, t.Name(), "struct"), "has the marshaler of an embedded type, and JSON would lose all other fields", "name the field, ")
		}
		p.opaque = p.opaque || marshals && unmarshals
	}
	part := func(t reflect.Type, addressable bool) {
		s.parts = append(s.parts, w.shape(jsonPlace{t, addressable, p.opaque}, path))
	}
	s.label = custom + t.Kind().String()
	switch t.Kind() {
	case reflect.String:
		if t == jsonNumber {
			s.label = "number"
		}
	case reflect.Pointer:
		part(t.Elem(), true)
	case reflect.Slice:
		if e := reflect.PointerTo(t.Elem()); t.Elem().Kind() == reflect.Uint8 && !e.Implements(jsonMarshaler) && !e.Implements(textMarshaler) {
			s.label = custom + "base64"
			break
		}
		part(t.Elem(), true)
	case reflect.Array:
		s.label += fmt.Sprint(" ", t.Len())
		part(t.Elem(), p.addressable)
	case reflect.Map:
		s.label += " " + w.mapKey(p, path)
		part(t.Elem(), false)
	case reflect.Struct:
		if path == "" {
			path = cmp.Or(t.Name(), "struct")
		}
		w.structShape(s, p, path)
	case reflect.Interface:
		if t.NumMethod() > 0 {
			w.fail(p, cmp.Or(path, t.String()), "is an interface with methods, and JSON cannot decode it", "")
		}
	case reflect.Func, reflect.Chan, reflect.Complex64, reflect.Complex128, reflect.UnsafePointer:
		w.fail(p, cmp.Or(path, t.String()), fmt.Sprintf("is a %v, and JSON cannot encode it", t.Kind()), "")
	default: // booleans and numbers
	}
	return s
}

// mapKey returns the part of a map's label that its keys need.
func (w *jsonWalk) mapKey(p jsonPlace, path string) string {
	key := p.t.Key()
	if key.Implements(textMarshaler) && reflect.PointerTo(key).Implements(textUnmarshaler) {
		return key.String()
	}
	switch kind := key.Kind(); {
	case kind != reflect.String && (kind < reflect.Int || kind > reflect.Uintptr):
		w.fail(p, cmp.Or(path, p.t.String()), fmt.Sprintf("has keys of type %v, and JSON cannot encode them", key), "")
		return ""
	default:
		return kind.String()
	}
}

// A jsonField is a field of a struct, or a promoted field of an embedded one.
type jsonField struct {
	name    string // in JSON
	options string // of the tag
	tagged  bool   // the name is from a tag
	depth   int    // how many structs are between the field and its struct
	path    string
	t       reflect.Type
}

// structShape completes the shape of a struct. The order of its fields does not matter.
func (w *jsonWalk) structShape(s *shape, p jsonPlace, path string) {
	fields := w.fields(p, path, nil)
	// Of the fields with the same name, encoding/json keeps the least nested one, and a tagged one if
	// there are several. If there are still several, it keeps none.
	slices.SortStableFunc(fields, func(a, b jsonField) int {
		tagged := 0
		if a.tagged != b.tagged {
			tagged = 1
			if a.tagged {
				tagged = -1
			}
		}
		return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.depth, b.depth), tagged)
	})
	for i, f := range fields {
		if i > 0 && fields[i-1].name == f.name {
			w.fail(p, f.path, fmt.Sprintf("has the same name in JSON as %s, and JSON would lose it", fields[i-1].path), "rename it, ")
			continue
		}
		s.label += fmt.Sprintf("\n%q %s", f.name, f.options)
		s.parts = append(s.parts, w.shape(jsonPlace{f.t, p.addressable, p.opaque}, f.path))
	}
}

// fields returns the fields of a struct that encoding/json encodes, with those of embedded structs.
// outer are the structs that embed this one.
func (w *jsonWalk) fields(p jsonPlace, path string, outer []reflect.Type) (fields []jsonField) {
	outer = append(outer, p.t)
	for f := range p.t.Fields() {
		tag := f.Tag.Get("json")
		if tag == "-" {
			continue
		}
		at := path + "." + f.Name
		embedded := f.Type
		if f.Anonymous && embedded.Kind() == reflect.Pointer {
			embedded = embedded.Elem()
		}
		promotes := f.Anonymous && embedded.Kind() == reflect.Struct
		if !f.IsExported() && (!promotes || embedded != f.Type) {
			if !isDispensable(p.t, f) {
				w.fail(p, at, "is unexported, and JSON would lose it", "export it, ")
			}
			continue
		}
		name, options, _ := strings.Cut(tag, ",")
		if !isJSONName(name) {
			name = ""
		}
		switch {
		case name != "" || !promotes:
			fields = append(fields, jsonField{cmp.Or(name, f.Name), options, name != "", len(outer), at, f.Type})
		case slices.Contains(outer, embedded):
			w.fail(p, at, "embeds its own type, and JSON would lose it", "name the field, ")
		default:
			fields = append(fields, w.fields(jsonPlace{embedded, p.addressable, p.opaque}, at, outer)...)
		}
	}
	return fields
}

// isDispensable reports whether an unexported field of a struct holds no data: a mutex, or the state
// that the generated code of protocol buffers keeps beside the fields of a message.
func isDispensable(in reflect.Type, f reflect.StructField) bool {
	switch {
	case f.Name == "_", f.Type.Size() == 0, in.PkgPath() == "sync", f.Type.PkgPath() == "sync" && f.Type.Kind() == reflect.Struct:
		return true
	case reflect.PointerTo(in).Implements(protoMessage):
		return f.Name == "state" || f.Name == "sizeCache" || f.Name == "unknownFields"
	default:
		return false
	}
}

// hidesFields reports whether a struct has the marshaler of an embedded type, and other fields beside that
// type, at any depth. verb is "Marshal" or "Unmarshal".
func hidesFields(t reflect.Type, verb string) bool {
	for seen := make(map[reflect.Type]bool); t.Kind() == reflect.Struct && !seen[t] && isPromoted(t, verb); {
		seen[t] = true
		fields := slices.DeleteFunc(slices.Collect(t.Fields()), func(f reflect.StructField) bool {
			return f.Tag.Get("json") == "-" || isDispensable(t, f)
		})
		if len(fields) != 1 {
			return len(fields) > 1
		}
		if t = fields[0].Type; t.Kind() == reflect.Pointer {
			t = t.Elem()
		}
	}
	return false
}

// isPromoted reports whether the marshaler of a struct is that of an embedded type. Reflection does not
// tell such methods from others, but the compiler has written them.
func isPromoted(t reflect.Type, verb string) bool {
	for _, name := range []string{verb + "JSON", verb + "Text"} { // encoding/json prefers the first
		m, ok := t.MethodByName(name)
		if !ok {
			m, ok = reflect.PointerTo(t).MethodByName(name)
		}
		if !ok {
			continue
		}
		if f := runtime.FuncForPC(m.Func.Pointer()); f != nil {
			file, _ := f.FileLine(f.Entry())
			return file == "<autogenerated>"
		}
	}
	return false
}

// isJSONName reports whether encoding/json accepts a name in a tag. It ignores others.
func isJSONName(name string) bool {
	return name != "" && !strings.ContainsFunc(name, func(c rune) bool {
		return !unicode.IsLetter(c) && !unicode.IsDigit(c) && !strings.ContainsRune("!#$%&()*+-./:;<=>?@[]^_{|}~ ", c)
	})
}
