package causes

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/peercache/peercache/internal/typed/codec"
	"github.com/peercache/peercache/internal/wire"
)

// A Type is a type of errors that travel with their fields. It is an error only so that it fits into a list of them.
type Type struct { //nolint:errname // it stands for errors
	t       reflect.Type
	name    string
	fields  []field
	missing []string           // the parts that do not arrive, each with the reason
	changed func([]codec.Loss) // is told of the parts of an error that arrive differently
}

// A field is a part of an error that is sent on its own, so that a new version of the type may add and drop others.
type field struct {
	name        string // "" for the whole error
	index       int    // of a name in the struct; for the whole error, withPointer or withoutPointer
	part        codec.Part
	fingerprint uint64 // 0 for the type error, which has no part
}

const (
	withoutPointer = iota
	withPointer    // the user has given functions to the pointer type
)

// NewType returns the Type of t, which implements error, in a cache that lists no types. The error says why no part of t
// can be sent.
func NewType(t reflect.Type) (*Type, error) {
	elem, star := t, ""
	if t.Kind() == reflect.Pointer {
		elem, star = t.Elem(), "*"
	}
	if elem.Kind() == reflect.Interface {
		return nil, errors.New("other processes cannot make a value of an interface: list the types that implement it")
	}
	if _, err := codec.NewPart(elem); err != nil && elem.Kind() != reflect.Struct {
		return nil, fmt.Errorf("%s; fix: let the loader return an error of your own instead", reasonOf(err))
	}
	none, _ := codec.NewTypes(nil) // which cannot fail
	return (&Type{t: t, name: star + elem.PkgPath() + "." + elem.Name()}).With(none, func([]codec.Loss) {}), nil
}

// With returns the Type in a cache that lists types. changed is told of the parts of each error that arrive differently.
func (t *Type) With(types *codec.Types, changed func([]codec.Loss)) *Type {
	planned := &Type{t: t.t, name: t.name, changed: changed}
	elem := t.t
	if elem.Kind() == reflect.Pointer {
		elem = elem.Elem()
	}
	switch {
	case elem != t.t && types.HasFunctions(t.t):
		planned.tryWhole(types, t.t, withPointer)
	case elem.Kind() != reflect.Struct || types.HasFunctions(elem):
		planned.tryWhole(types, elem, withoutPointer)
	case !planned.addFields(types, elem):
		planned.tryWhole(types, elem, withoutPointer) // marshalers, or the tag json:"-", may get around the field
	}
	return planned
}

// addFields adds the fields of a struct, unexported ones too, and reports whether all of them can be sent.
func (t *Type) addFields(types *codec.Types, of reflect.Type) (all bool) {
	all = true
	for f := range of.Fields() {
		switch {
		case f.Name == "_" || f.Tag.Get("peercache") == "-":
		case f.Type == reflect.TypeFor[error]():
			t.fields = append(t.fields, field{name: f.Name, index: f.Index[0]})
		default:
			path := of.Name() + "." + f.Name
			part, err := types.NewPart(f.Type, path)
			if err != nil {
				all, t.missing = false, append(t.missing, path+", because "+reasonOf(err))
				continue
			}
			t.fields = append(t.fields, field{f.Name, f.Index[0], part, part.Fingerprint()})
			t.addDropped(part)
		}
	}
	return all
}

// tryWhole replaces the fields by one for the whole error, if that can be sent.
func (t *Type) tryWhole(types *codec.Types, whole reflect.Type, index int) {
	if part, err := types.NewPart(whole, ""); err == nil {
		t.fields = []field{{index: index, part: part, fingerprint: part.Fingerprint()}}
		t.addDropped(part)
	}
}

func (t *Type) addDropped(part codec.Part) {
	for _, path := range part.Dropped() {
		if !slices.ContainsFunc(t.missing, func(known string) bool { return strings.HasPrefix(known, path+",") }) {
			t.missing = append(t.missing, path+", because it is tagged json:\"-\" or is a sync.Map")
		}
	}
}

// reasonOf returns the text of an error of NewPart, without the fixes for values.
func reasonOf(err error) string {
	if refused, ok := errors.AsType[*codec.RefusedError](err); ok {
		return refused.Path + " " + refused.Why
	}
	return err.Error()
}

// Name returns the name by which other processes know the type.
func (t *Type) Name() string { return t.name }

// Missing returns the path of each field that may be zero in other processes, with the reason.
func (t *Type) Missing() []string { return t.missing }

func (t *Type) Error() string { return "peercache: any error of type " + t.t.String() }

// find returns the first error of this type in the tree of err, as an addressable value and without its pointer. It
// returns the zero Value if there is none.
func (t *Type) find(err error) reflect.Value {
	target := reflect.New(t.t)
	if !errors.As(err, target.Interface()) {
		return reflect.Value{}
	}
	return reflect.Indirect(target.Elem())
}

// encode returns a result of find as it travels.
func (t *Type) encode(v reflect.Value, describe func(error) []byte, withMarks bool) (_ *wire.TypedCause, err error) {
	defer func() {
		if p := recover(); p != nil { // in a marshaler, or in a method of an inner error
			err = fmt.Errorf("panic: %v", p)
		}
	}()
	typed := &wire.TypedCause{Name: t.name}
	for _, f := range t.fields {
		out := &wire.CauseField{Name: f.name, Fingerprint: f.fingerprint}
		if f.fingerprint != 0 {
			report := codec.Report{Compare: true}
			if out.Value, err = f.part.Encode(f.of(v), MaxBytes, &report); err != nil {
				return nil, err
			}
			t.changed(report.Losses)
		} else if inner, ok := reflect.TypeAssert[error](f.of(v)); ok {
			out.Value = describe(inner)
			if withMarks {
				out.Marks = marksOf(inner)
			}
		} else {
			continue // it is nil
		}
		typed.Fields = append(typed.Fields, out)
	}
	return typed, nil
}

// decode is the inverse of encode. Fields that only this process knows are zero. It returns nil if a field has
// another type here, or cannot be read.
func (t *Type) decode(typed *wire.TypedCause, inner func(*wire.CauseField) error) (result error) {
	defer func() { _ = recover() }() // an unmarshaler of the user's, on the bytes of a peer
	p := reflect.New(t.t).Elem()
	if p.Kind() == reflect.Pointer && !slices.ContainsFunc(t.fields, field.isPointer) {
		p.Set(reflect.New(t.t.Elem()))
	}
	sent := make(map[string]*wire.CauseField)
	for _, in := range typed.GetFields() {
		sent[in.GetName()] = in
	}
	for _, f := range t.fields {
		v := p
		if !f.isPointer() {
			v = f.of(reflect.Indirect(p))
		}
		switch in := sent[f.name]; {
		case in == nil && f.name != "" && sent[""] == nil:
		case in == nil || in.GetFingerprint() != f.fingerprint:
			return nil
		case f.fingerprint == 0:
			v.Set(reflect.ValueOf(inner(in)))
		case f.part.Decode(string(in.GetValue()), v) != nil:
			return nil
		}
	}
	if p.Kind() == reflect.Pointer && p.IsNil() {
		return nil
	}
	result, _ = reflect.TypeAssert[error](p)
	return result
}

func (f field) isPointer() bool { return f.name == "" && f.index == withPointer }

// of returns the field of an addressable v, also an unexported one, so that it can be read and set.
func (f field) of(v reflect.Value) reflect.Value {
	if f.isPointer() {
		p := reflect.New(v.Addr().Type()).Elem()
		p.Set(v.Addr())
		return p
	}
	if f.name == "" {
		return v
	}
	part := v.Field(f.index)
	return reflect.NewAt(part.Type(), part.Addr().UnsafePointer()).Elem()
}
