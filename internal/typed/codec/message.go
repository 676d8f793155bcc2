package codec

import (
	"encoding/binary"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"unsafe"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/protoadapt"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Protocol buffer messages, of both generations of generated code. The type of a message is its struct here.

var (
	messageV1 = reflect.TypeFor[protoadapt.MessageV1]()
	messageV2 = reflect.TypeFor[protoadapt.MessageV2]()

	// A message arrives as it was loaded, even without its required fields.
	marshalOptions   = proto.MarshalOptions{AllowPartial: true, Deterministic: true}
	unmarshalOptions = proto.UnmarshalOptions{AllowPartial: true}
)

// isMessage reports whether a type travels as a message. Some only have the methods of one.
func isMessage(t reflect.Type) (ok bool) {
	if !hasMessageMethods(t) || embeds(t, isEmbeddedMessage) || !reflect.PointerTo(t).Implements(messageV2) && isBetterAsStruct(t) {
		return false
	}
	// Package proto panics for a dynamic message without a descriptor, and for the custom types of gogo.
	defer func() { ok = recover() == nil }()
	m := messageOf(reflect.New(t).Elem())
	data, _ := marshalOptions.Marshal(m)
	_ = unmarshalOptions.Unmarshal(data, m)
	isRecursive(t) // reads all descriptors
	return true
}

// isEmbeddedMessage reports whether an embedded field may have given its struct the methods of a message. gogo can
// embed the fields of a message, and tags them.
func isEmbeddedMessage(f reflect.StructField) bool {
	return hasMessageMethods(pointee(f.Type)) && f.Tag.Get("protobuf") == ""
}

func hasMessageMethods(t reflect.Type) bool {
	return reflect.PointerTo(t).Implements(messageV2) || reflect.PointerTo(t).Implements(messageV1)
}

// isBetterAsStruct reports whether package proto would lose a field of a message of the first generation, and
// all its fields can travel as those of a struct. Other generators and people have written such messages.
func isBetterAsStruct(t reflect.Type) (better bool) {
	if t.Kind() != reflect.Struct {
		return false
	}
	for f := range t.Fields() {
		switch fate := fateOf(t, f); {
		case fate == private, fate == travels && f.Type.Kind() == reflect.Interface:
			return false
		case fate == travels && !strings.HasPrefix(f.Name, "XXX_"):
			better = better || f.Tag.Get("protobuf") == "" || f.Type.Kind() == reflect.Struct && !marshalsItself(t)
		}
	}
	return better
}

// marshalsItself reports whether package proto leaves a message to its own code, as that of gogo. The
// reflection of package proto may not understand its fields.
func marshalsItself(t reflect.Type) bool {
	pointer := reflect.PointerTo(t)
	return !pointer.Implements(messageV2) && pointer.Implements(reflect.TypeFor[interface{ Marshal() ([]byte, error) }]())
}

// messageOf returns the message of an addressable value.
func messageOf(v reflect.Value) proto.Message {
	p := v.Addr().Interface()
	if m, ok := p.(proto.Message); ok {
		return m
	}
	return protoadapt.MessageV2Of(p.(protoadapt.MessageV1))
}

func descriptorOf(t reflect.Type) protoreflect.MessageDescriptor {
	return messageOf(reflect.New(t).Elem()).ProtoReflect().Descriptor()
}

func (e *encoder) message(s *shape, v reflect.Value) error {
	if f := s.nestsTooDeeply(v); f != nil {
		return fmt.Errorf("%s is part of a cycle, or nested too deeply", f.FullName())
	}
	// The length needs its room first. Package proto leaves none to spare, so inserting it would copy a large message.
	var size [binary.MaxVarintLen64]byte
	from, to := len(e.buf), len(e.buf)+len(size)
	buf, err := marshalOptions.MarshalAppend(append(e.buf, size[:]...), messageOf(v))
	if err != nil {
		return err
	}
	e.buf = slices.Replace(buf, from, to, binary.AppendUvarint(size[:0], uint64(len(buf)-to))...)
	return nil
}

func (d *decoder) message(v reflect.Value) {
	data := d.string()
	if d.err != nil {
		return
	}
	input := unsafe.Slice(unsafe.StringData(data), len(data)) // package proto only reads it, and copies what it keeps
	if _, isV2 := reflect.TypeAssert[proto.Message](v.Addr()); !isV2 {
		input = []byte(data) // a message of the first generation may unmarshal itself, and keep its input
	}
	d.fail(unmarshalOptions.Unmarshal(input, messageOf(v)))
}

// isRecursive reports whether package proto can nest messages of a type without end.
func isRecursive(t reflect.Type) bool {
	open := make(map[protoreflect.FullName]bool) // false once a message is done
	var visit func(protoreflect.MessageDescriptor) bool
	visit = func(m protoreflect.MessageDescriptor) bool {
		if isOpen, seen := open[m.FullName()]; seen {
			return isOpen
		}
		open[m.FullName()] = true
		for i := range m.Fields().Len() {
			if part := m.Fields().Get(i).Message(); part != nil && visit(part) {
				return true
			}
		}
		open[m.FullName()] = false
		return false
	}
	return visit(descriptorOf(t)) && !marshalsItself(t)
}

// nestsTooDeeply returns a field of a message that package proto would not decode, or nil. That package would follow
// a cycle until the stack overflows, which ends the process.
func (s *shape) nestsTooDeeply(v reflect.Value) protoreflect.FieldDescriptor {
	if !s.recursive {
		return nil
	}
	return tooDeep(messageOf(v).ProtoReflect(), protowire.DefaultRecursionLimit)
}

// tooDeep returns a field below more than levels of messages, or nil.
func tooDeep(m protoreflect.Message, levels int) (found protoreflect.FieldDescriptor) {
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case f.Message() == nil, f.IsMap() && f.MapValue().Message() == nil:
		case levels <= 1:
			found = f
		case f.IsMap(): // an entry is a message too
			v.Map().Range(func(_ protoreflect.MapKey, v protoreflect.Value) bool {
				found = tooDeep(v.Message(), levels-2)
				return found == nil
			})
		case f.IsList():
			for i := 0; i < v.List().Len() && found == nil; i++ {
				found = tooDeep(v.List().Get(i).Message(), levels-1)
			}
		default:
			found = tooDeep(v.Message(), levels-1)
		}
		return found == nil
	})
	return found
}
