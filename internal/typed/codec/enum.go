package codec

import (
	"bytes"
	"fmt"
	"reflect"
	"slices"
	"unicode"
)

// A deploy that inserts a constant into an enum renumbers the constants after it, and no fingerprint can see that. So an
// enum is encoded by its name, which is what its marshaler writes. A value that has no name, such as an unset zero or
// a number from a newer database, is encoded as it is.
//
// The name is written by the methods for JSON if the type has both, otherwise by those for text, otherwise by the binary or
// gob methods. The keys of maps, and listed types in an interface, are enums like any other. lookups.go has the rules for
// constants within other types.
//
// The decoder refuses whatever means something else in its own program, and the cache then loads the key itself:
//
//   - a constant that only the sender has, even if the unmarshaler would return a default for it;
//   - a value without a name, if its number has a name in the receiver.

// isEnum reports whether a type is an integer that has marshalers. Reflection does not show constants, so that includes amounts
// and IDs. No deploy renumbers a string, a float or a boolean, so their methods are never called.
func isEnum(t reflect.Type) bool {
	return (isInteger(t) || t.Kind() == reflect.Uintptr) && hasPair(t) && !isSettled(t)
}

func (e *encoder) enum(s *shape, v reflect.Value) {
	if name, ok := s.pair.nameOf(v); ok {
		e.uint(byFallback)
		e.string(name)
		return
	}
	e.uint(byPreferred)
	e.leaf(s.preferred, v)
}

func (d *decoder) enum(s *shape, v reflect.Value) {
	switch d.uint() {
	case byPreferred:
		d.leaf(s.preferred, v)
		if d.err != nil {
			return
		}
		if _, ok := s.pair.nameOf(v); ok {
			d.fail(fmt.Errorf("a value of %v that has no name in the sender's program has one in this program", s.t))
		}
	case byFallback:
		name := d.string()
		if d.err == nil {
			d.fail(s.pair.setByName(v, name))
		}
	default:
		d.fail(errMalformed)
	}
}

// nameOf returns what the marshaler writes for a value of an enum. ok is false unless setByName turns that into the same
// value. So methods that validate, normalize, round or hide change nothing.
func (p *pair) nameOf(v reflect.Value) (name string, ok bool) {
	own := copyOf(v) // a marshaler may change its receiver
	err := recovered(func() error {
		data, err := p.marshal(own.Addr().Interface())
		if err != nil || isQuantity(v, data) {
			return err
		}
		name, ok = string(data), true
		own.SetZero()
		return p.setByName(own, name)
	})
	return name, ok && err == nil && own.Equal(v)
}

// minQuantity is less than any Unix time of this century, and more than the constants that iota numbers.
const minQuantity = 1 << 29

// isQuantity reports whether a number is too large to be a constant, and no set of flags, going by what its marshaler has written.
// It may be a time, whose methods write how long it is from now, so that the receiver would read a later one.
//
// Times are mostly signed and flags mostly unsigned, which decides for a text with letters and digits, such as "5m" or "read|s3".
//
// So a number above minQuantity is sent as a number in two cases. Its type is unsigned, and the marshaler writes no letter. Or its
// type is signed, it is not a power of two, and the marshaler writes a digit or a control character.
func isQuantity(v reflect.Value, written []byte) bool {
	switch {
	case v.CanInt():
		return v.Int() > minQuantity && v.Int()&(v.Int()-1) != 0 &&
			bytes.ContainsFunc(written, func(r rune) bool { return unicode.IsDigit(r) || unicode.IsControl(r) })
	case v.CanUint():
		return v.Uint() > minQuantity && !bytes.ContainsFunc(written, unicode.IsLetter)
	default:
		return false
	}
}

// setByName unmarshals a name into an addressable value of an enum.
func (p *pair) setByName(v reflect.Value, name string) error {
	if err := recovered(func() error { return p.unmarshal(v.Addr().Interface(), []byte(name)) }); err != nil {
		return err
	}
	return p.checkKnown(v, name)
}

// checkKnown returns an error unless a value has the name from which it was unmarshaled. Many unmarshalers return a default
// constant, and no error, for a name that they do not know.
func (p *pair) checkKnown(v reflect.Value, name string) error {
	return recovered(func() error {
		again, err := p.marshal(copyOf(v).Addr().Interface())
		if err == nil && !isSameName(again, name) {
			return fmt.Errorf("the sender's program has a value of %v that this program does not know", v.Type())
		}
		return err
	})
}

// isSameName ignores the order of the bytes, because a marshaler may write a set of flags in any order.
func isSameName(a []byte, b string) bool {
	return string(a) == b || len(a) == len(b) && bytes.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values([]byte(b))))
}
