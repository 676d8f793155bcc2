package keytext

import (
	"bytes"
	"encoding"
	"encoding/hex"
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"time"
)

// A kind says how a field is spelled.
type kind uint8

const (
	verbatim kind = iota
	signed
	unsigned
	boolean
	byteArray
	marshaled
)

// A field is one part of a key's text: the whole key, or a field of a struct or an element of an array at any depth.
type field struct {
	name   string // the path to it, such as "Name.Valid"; "" for the whole key
	t      reflect.Type
	offset uintptr // from the start of the key
	kind   kind
}

type textPair interface {
	encoding.TextMarshaler
	encoding.TextUnmarshaler
}

const allowed = "a key is a string, an integer, a bool, a type with MarshalText and UnmarshalText, or a struct or array of these"

// fieldsOf returns the fields of a type of keys, in the order of their texts.
func fieldsOf(key reflect.Type) (fields []field, err error) {
	for _, f := range (field{t: key}).flatten() {
		switch f.kind, err = kindOf(f.t); {
		case err != nil && f.name == "":
			return nil, fmt.Errorf("the key %w", err)
		case err != nil:
			return nil, fmt.Errorf("field %s of the key %v %w", f.name, key, err)
		}
		fields = append(fields, f)
	}
	if len(fields) == 0 {
		return nil, fmt.Errorf("the key %v has no fields: %s", key, allowed)
	}
	return fields, nil
}

// flatten returns the fields of which f consists, without their kinds. That is f itself if it is spelled as a whole.
func (f field) flatten() (fields []field) {
	switch {
	case hasPair(f.t) || isByteArray(f.t):
		return []field{f}
	case f.t.Kind() == reflect.Struct:
		for inner := range f.t.Fields() {
			if inner.Name != "_" { // == ignores it too
				name := strings.TrimPrefix(f.name+"."+inner.Name, ".")
				fields = append(fields, field{name: name, t: inner.Type, offset: f.offset + inner.Offset}.flatten()...)
			}
		}
		return fields
	case f.t.Kind() == reflect.Array:
		for i := range f.t.Len() {
			name := fmt.Sprintf("%s[%d]", f.name, i)
			fields = append(fields, field{name: name, t: f.t.Elem(), offset: f.offset + uintptr(i)*f.t.Elem().Size()}.flatten()...)
		}
		return fields
	}
	return []field{f}
}

func kindOf(t reflect.Type) (kind, error) {
	switch zero := reflect.Zero(t); {
	case isTime(t):
		return 0, fmt.Errorf("is a %v, whose equal instants have different texts: use an integer, such as Unix seconds", t)
	case hasPair(t):
		return marshaled, nil
	case isByteArray(t):
		return byteArray, nil
	case t.Kind() == reflect.String:
		return verbatim, nil
	case t.Kind() == reflect.Bool:
		return boolean, nil
	case zero.CanInt():
		return signed, nil
	case zero.CanUint():
		return unsigned, nil
	}
	return 0, fmt.Errorf("is a %v: %s", t, allowed)
}

func isByteArray(t reflect.Type) bool {
	return t.Kind() == reflect.Array && t.Elem().Kind() == reflect.Uint8
}

// isTime reports whether t is time.Time, or has its marshalers by embedding it.
func isTime(t reflect.Type) bool {
	return t == reflect.TypeFor[time.Time]() || t.Kind() == reflect.Struct && t.NumField() == 1 && t.Field(0).Anonymous && isTime(t.Field(0).Type)
}

// hasPair reports whether t has marshalers that speak for all of it. Those of an embedded field would leave out the
// other fields.
func hasPair(t reflect.Type) bool {
	if !reflect.PointerTo(t).Implements(reflect.TypeFor[textPair]()) {
		return false
	}
	if t.Kind() != reflect.Struct {
		return true
	}
	marshaler := reflect.TypeFor[encoding.TextMarshaler]()
	for f := range t.Fields() {
		if f.Anonymous && (f.Type.Implements(marshaler) || reflect.PointerTo(f.Type).Implements(marshaler)) {
			return t.NumField() == 1 && hasPair(f.Type)
		}
	}
	return true
}

// describe names what the field's text means. The package of a type does not count: it may move.
func (f field) describe() string {
	switch f.kind {
	case marshaled:
		return "text of " + f.t.Name()
	case byteArray:
		return fmt.Sprintf("[%d]byte", f.t.Len())
	default:
		return f.t.Kind().String()
	}
}

func (f field) wrap(err error) error {
	if f.name == "" {
		return err
	}
	return fmt.Errorf("field %s: %w", f.name, err)
}

// appendText appends the text of v, which is addressable.
func (f field) appendText(dst []byte, v reflect.Value) ([]byte, error) {
	switch f.kind {
	case verbatim:
		return escapeFrom(append(dst, v.String()...), len(dst)), nil
	case signed:
		return strconv.AppendInt(dst, v.Int(), 10), nil
	case unsigned:
		return strconv.AppendUint(dst, v.Uint(), 10), nil
	case boolean:
		return strconv.AppendBool(dst, v.Bool()), nil
	case byteArray:
		return hex.AppendEncode(dst, v.Bytes()), nil
	default:
		pair, _ := reflect.TypeAssert[textPair](v.Addr())
		text, err := pair.MarshalText()
		return escapeFrom(append(dst, text...), len(dst)), err
	}
}

// escapeFrom escapes b[start:] in place.
func escapeFrom(b []byte, start int) []byte {
	n := bytes.Count(b[start:], []byte("/")) + bytes.Count(b[start:], []byte("%"))
	from := len(b)
	b = append(b, make([]byte, 2*n)...)
	for to := len(b); to > from; { // backwards, so that no byte is overwritten before it is read
		from--
		switch b[from] {
		case '/':
			to -= copy(b[to-3:], "%2F")
		case '%':
			to -= copy(b[to-3:], "%25")
		default:
			to--
			b[to] = b[from]
		}
	}
	return b
}

var unescaper = strings.NewReplacer("%2F", "/", "%25", "%")

func checkEscapes(part string) error {
	if strings.Count(part, "%") != strings.Count(part, "%2F")+strings.Count(part, "%25") {
		return errEscape
	}
	return nil
}

// parse sets v, which is zero, from its part of a text. room is memory for the input of an unmarshaler, or nil for new memory.
func (f field) parse(part string, v reflect.Value, room []byte) error {
	if strings.Contains(part, "%") {
		if err := checkEscapes(part); err != nil {
			return err
		}
		part = unescaper.Replace(part)
	}
	switch f.kind {
	case verbatim:
		v.SetString(part)
		return nil
	case signed:
		n, err := strconv.ParseInt(part, 10, f.t.Bits())
		v.SetInt(n)
		return err
	case unsigned:
		n, err := strconv.ParseUint(part, 10, f.t.Bits())
		v.SetUint(n)
		return err
	case boolean:
		b, err := strconv.ParseBool(part)
		v.SetBool(b)
		return err
	case byteArray:
		if len(part) != hex.EncodedLen(v.Len()) {
			return fmt.Errorf("it has %d bytes, and not %d hexadecimal digits", len(part), hex.EncodedLen(v.Len()))
		}
		_, err := hex.Decode(v.Bytes(), []byte(part))
		return err
	default:
		pair, _ := reflect.TypeAssert[textPair](v.Addr())
		if room == nil {
			room = make([]byte, 0, len(part))
		}
		if err := pair.UnmarshalText(append(room[:0], part...)); err == nil || part != "" {
			return err
		}
		v.SetZero() // many types write their zero value as "", and refuse to read that. The callers check that it fits
		return nil
	}
}
