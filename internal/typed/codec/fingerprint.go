package codec

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/zeebo/xxh3"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Fingerprints of values whose encoding does not depend on their type.
const (
	BytesFingerprint   = 0 // []byte, string and ByteView; 0 takes no room in messages
	ForeignFingerprint = 1 // the codec is the user's, and cannot be looked into
)

// format is a part of every other fingerprint. A change of the encoding needs a new one, and then all types
// count as changed. TestEncodingIsStable holds both.
const format = "peercache values 1\n"

// fingerprint returns the hash of a text that describes a shape. The names of types are not in that text,
// except those of types whose marshalers may be called, of listed types, and of the well-known messages.
func fingerprint(s *shape) uint64 {
	d := description{shapes: make(map[*shape]int), messages: make(map[protoreflect.FullName]int)}
	d.WriteString(format)
	d.shape(s)
	return xxh3.HashString(d.String())
}

// A description has each shareable shape and each message once, and its number in all later places. So a
// reference that the encoder repeats has the same type in both places for the decoder too.
type description struct {
	strings.Builder
	shapes   map[*shape]int
	messages map[protoreflect.FullName]int
}

func (d *description) shape(s *shape) {
	if (s.shareable || len(s.members) > 0) && isRepeated(d, d.shapes, s) {
		return
	}
	if s.view >= opaque && s.kind != timeKind && s.kind != messageKind && s.t != rawMessageType && hasMarshaler(s.t) {
		fmt.Fprint(d, s.t, " ")
	}
	switch s.kind {
	case timeKind:
		d.WriteString("time")
	case messageKind:
		d.message(descriptorOf(s.t))
		return
	case pairKind:
		d.WriteString(s.pair.name)
		if s.isEnum || s.lookups.exist() { // v0.3.0 sends copies and numbers for these
			d.WriteString(" with lookups")
		}
	case bytesKind:
		d.WriteString("bytes")
	case arrayKind, byteArrayKind:
		fmt.Fprint(d, "array ", s.t.Len())
	default:
		d.WriteString(s.t.Kind().String())
	}
	d.WriteString("(")
	for _, part := range []*shape{s.key, s.elem, s.preferred} {
		if part != nil {
			d.shape(part)
		}
	}
	for _, m := range s.members {
		fmt.Fprintf(d, "%x ", m.code)
		d.shape(m.shape)
	}
	for _, f := range s.fields {
		if f.described {
			d.field(s, f)
		}
	}
	d.WriteString(")")
}

func (d *description) field(in *shape, f field) {
	fmt.Fprint(d, f.name, " ")
	if in.view >= opaque { // the marshalers may pass the struct on to encoding/json
		declared := in.t.Field(f.index)
		fmt.Fprintf(d, "%q %t ", declared.Tag.Get("json"), declared.Anonymous)
	}
	d.shape(f.shape)
}

func (d *description) message(m protoreflect.MessageDescriptor) {
	if isRepeated(d, d.messages, m.FullName()) {
		return
	}
	if m.FullName().Parent() == "google.protobuf" { // a Duration has the fields of a Timestamp
		d.WriteString(string(m.FullName()))
	}
	d.WriteString("message(")
	for _, f := range sorted(m.Fields(), func(a, b protoreflect.FieldDescriptor) int { return cmp.Compare(a.Number(), b.Number()) }) {
		fmt.Fprintf(d, "%d %s %v %v %t %t", f.Number(), f.Name(), f.Cardinality(), f.Kind(), f.HasPresence(), f.IsMap())
		if oneof := f.ContainingOneof(); oneof != nil && !oneof.IsSynthetic() {
			fmt.Fprintf(d, " in %s", oneof.Name())
		}
		if enum := f.Enum(); enum != nil {
			for _, v := range sorted(enum.Values(), func(a, b protoreflect.EnumValueDescriptor) int { return cmp.Compare(a.Name(), b.Name()) }) {
				fmt.Fprintf(d, " %s=%d", v.Name(), v.Number())
			}
		}
		switch {
		case f.Message() != nil:
			d.message(f.Message())
		case !f.IsList():
			fmt.Fprintf(d, " %q", f.Default().String())
		}
		d.WriteString("\n")
	}
	d.WriteString(")")
}

// isRepeated writes the number of a part that was described before, or gives it one.
func isRepeated[K comparable](d *description, numbers map[K]int, part K) bool {
	n, ok := numbers[part]
	if ok {
		fmt.Fprintf(d, "#%d ", n)
		return true
	}
	numbers[part] = len(numbers)
	return false
}

// hasMarshaler reports whether a type has a half of one of fallbackPairs.
func hasMarshaler(t reflect.Type) bool {
	return slices.ContainsFunc(fallbackPairs, func(p *pair) bool { return p.marshaler.isOf(t) || p.unmarshaler.isOf(t) })
}

// A descriptorList is a list of package protoreflect.
type descriptorList[D any] interface {
	Len() int
	Get(int) D
}

func sorted[D any](list descriptorList[D], compare func(a, b D) int) []D {
	all := make([]D, list.Len())
	for i := range all {
		all[i] = list.Get(i)
	}
	slices.SortFunc(all, compare)
	return all
}
