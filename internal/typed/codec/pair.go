package codec

import (
	"bytes"
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"runtime"
	"slices"
)

// A pair is a Marshal and an Unmarshal method of a type, or the two functions of a [Type] that stand for them. Both
// take a pointer to the value.
type pair struct {
	name                   string // a part of the fingerprint
	marshaler, unmarshaler method // zero for the functions of a Type
	marshal                func(p any) ([]byte, error)
	unmarshal              func(p any, data []byte) error
}

// A method is one half of a pair.
type method struct {
	name string
	in   reflect.Type // the interface that has only this method

	// of calls MethodByName with a constant. With a variable, or with Method(i), the linker would keep every exported
	// method of the user's program: TestLinkerRemovesUnusedMethods.
	of func(reflect.Type) (reflect.Method, bool)
}

// The interfaces of encoding/gob. To import that package would add it to every program.
type (
	gobEncoder interface{ GobEncode() ([]byte, error) }
	gobDecoder interface{ GobDecode([]byte) error }
)

var (
	marshalsJSON     = methodIn[json.Marshaler]("MarshalJSON", func(t reflect.Type) (reflect.Method, bool) { return t.MethodByName("MarshalJSON") })
	unmarshalsJSON   = methodIn[json.Unmarshaler]("UnmarshalJSON", func(t reflect.Type) (reflect.Method, bool) { return t.MethodByName("UnmarshalJSON") })
	marshalsText     = methodIn[encoding.TextMarshaler]("MarshalText", func(t reflect.Type) (reflect.Method, bool) { return t.MethodByName("MarshalText") })
	unmarshalsText   = methodIn[encoding.TextUnmarshaler]("UnmarshalText", func(t reflect.Type) (reflect.Method, bool) { return t.MethodByName("UnmarshalText") })
	marshalsBinary   = methodIn[encoding.BinaryMarshaler]("MarshalBinary", func(t reflect.Type) (reflect.Method, bool) { return t.MethodByName("MarshalBinary") })
	unmarshalsBinary = methodIn[encoding.BinaryUnmarshaler]("UnmarshalBinary", func(t reflect.Type) (reflect.Method, bool) { return t.MethodByName("UnmarshalBinary") })
	marshalsGob      = methodIn[gobEncoder]("GobEncode", func(t reflect.Type) (reflect.Method, bool) { return t.MethodByName("GobEncode") })
	unmarshalsGob    = methodIn[gobDecoder]("GobDecode", func(t reflect.Type) (reflect.Method, bool) { return t.MethodByName("GobDecode") })

	binaryPair     = newPair(marshalsBinary, unmarshalsBinary, encoding.BinaryMarshaler.MarshalBinary, encoding.BinaryUnmarshaler.UnmarshalBinary)
	gobPair        = newPair(marshalsGob, unmarshalsGob, gobEncoder.GobEncode, gobDecoder.GobDecode)
	textPair       = newPair(marshalsText, unmarshalsText, encoding.TextMarshaler.MarshalText, encoding.TextUnmarshaler.UnmarshalText)
	jsonPair       = newPair(marshalsJSON, unmarshalsJSON, marshalJSON, json.Unmarshaler.UnmarshalJSON)
	jsonToTextPair = newPair(marshalsJSON, unmarshalsText, marshalJSON, unmarshalQuotedText)
	textToJSONPair = newPair(marshalsText, unmarshalsJSON, marshalQuotedText, json.Unmarshaler.UnmarshalJSON)

	// bestPairs is in the order of preference. Formats for people come last, because they lose most.
	bestPairs = []*pair{binaryPair, gobPair, textPair, jsonPair, jsonToTextPair, textToJSONPair}

	// fallbackPairs is in the order of encoding/json, which is what the authors of a type have tested. The order
	// is a part of the format.
	fallbackPairs = []*pair{jsonPair, textPair, jsonToTextPair, textToJSONPair, binaryPair}
)

func methodIn[I any](name string, of func(reflect.Type) (reflect.Method, bool)) method {
	return method{name, reflect.TypeFor[I](), of}
}

func newPair[M, U any](marshaler, unmarshaler method, marshal func(M) ([]byte, error), unmarshal func(U, []byte) error) *pair {
	return &pair{
		name: marshaler.name + " " + unmarshaler.name, marshaler: marshaler, unmarshaler: unmarshaler,
		marshal:   func(p any) ([]byte, error) { return marshal(p.(M)) },
		unmarshal: func(p any, data []byte) error { return unmarshal(p.(U), data) },
	}
}

// marshalJSON drops white space, as encoding/json does: unmarshalers rely on that.
func marshalJSON(m json.Marshaler) ([]byte, error) {
	data, err := m.MarshalJSON()
	if err != nil {
		return nil, err
	}
	var compact bytes.Buffer
	err = json.Compact(&compact, data)
	return compact.Bytes(), err
}

func marshalQuotedText(m encoding.TextMarshaler) ([]byte, error) {
	text, err := m.MarshalText()
	if err != nil {
		return nil, err
	}
	return json.Marshal(string(text))
}

func unmarshalQuotedText(u encoding.TextUnmarshaler, data []byte) error {
	var text *string
	if err := json.Unmarshal(data, &text); err != nil || text == nil {
		return err
	}
	return u.UnmarshalText([]byte(*text))
}

// roundTrip marshals an addressable value, and returns the bytes and the value that they become. So no process gets
// bytes that even their sender cannot read.
func (p *pair) roundTrip(v reflect.Value) (data []byte, arrived reflect.Value, err error) {
	if data, err = p.marshal(v.Addr().Interface()); err != nil {
		return nil, arrived, err
	}
	data = bytes.Clone(data) // a marshaler may use its buffer again
	arrived, err = p.arrive(v.Type(), data)
	return data, arrived, err
}

// arrive returns the value of type t that the bytes of the marshaler become.
func (p *pair) arrive(t reflect.Type, data []byte) (reflect.Value, error) {
	arrived := reflect.New(t)
	own := append([]byte{}, data...) // an unmarshaler may write into its input
	if err := recovered(func() error { return p.unmarshal(arrived.Interface(), own) }); err != nil {
		return reflect.Value{}, fmt.Errorf("%v cannot unmarshal what it has marshaled (%s): %w; "+
			"fix: correct the value, or give the type other functions with TypeAs in Options.Types", t, p.name, err)
	}
	return arrived.Elem(), nil
}

// recovering returns a pair whose marshaler returns an error where that of p panics, as those that use encoding/gob
// do for a nil pointer.
func (p *pair) recovering() *pair {
	safe := *p
	safe.marshal = func(v any) (data []byte, err error) {
		err = recovered(func() (err error) {
			data, err = p.marshal(v)
			return err
		})
		return data, err
	}
	return &safe
}

// recovered returns the error of the user's code, or an error for its panic.
func recovered(f func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)
		}
	}()
	return f()
}

// bestPairOf returns the first of bestPairs that a type has, and not only by embedding. It returns nil if there is none.
func bestPairOf(t reflect.Type) *pair {
	for _, p := range bestPairs {
		if covers, isEmbedded := p.covers(t); covers && !isEmbedded {
			return p
		}
	}
	return nil
}

// fallbackPairOf returns the first of fallbackPairs that a type has, or nil. A pointer has none: its element has.
func fallbackPairOf(t reflect.Type) *pair {
	for _, p := range fallbackPairs {
		switch covers, isEmbedded := p.covers(t); {
		case isEmbedded:
			return nil // the embedded type is encoded as a field. So a nil pointer stays nil, and a time keeps its zone.
		case covers:
			return p
		}
	}
	return nil
}

// covers reports whether a type has both methods, and these know all its fields. isEmbedded says that they belong to
// an embedded type.
func (p *pair) covers(t reflect.Type) (covers, isEmbedded bool) {
	if !p.isOf(t) {
		return false, false
	}
	marshaler, ok1 := p.marshaler.declarer(t)
	unmarshaler, ok2 := p.unmarshaler.declarer(t)
	if !ok1 || !ok2 {
		return false, false
	}
	return true, marshaler != t && p.isOf(marshaler) || unmarshaler != t && p.isOf(unmarshaler)
}

// hasMethods is false for the functions of a [Type].
func (p *pair) hasMethods() bool { return p.marshaler.in != nil }

func (p *pair) isOf(t reflect.Type) bool { return p.marshaler.isOf(t) && p.unmarshaler.isOf(t) }

func (m method) isOf(t reflect.Type) bool { return reflect.PointerTo(t).Implements(m.in) }

// declarer returns the type that declares the method of t: t itself, or an embedded type at any depth. ok is
// false if there are other fields beside that type, which the method does not know.
func (m method) declarer(t reflect.Type) (_ reflect.Type, ok bool) {
	for seen := make(map[reflect.Type]bool); m.isPromotedTo(t); {
		fields := slices.DeleteFunc(slices.Collect(t.Fields()), func(f reflect.StructField) bool {
			return !m.isPromotedFrom(f) && (isSkipped(t, f) || f.Tag.Get("json") == "-")
		})
		if len(fields) != 1 || seen[t] {
			return nil, false
		}
		seen[t] = true
		t = pointee(fields[0].Type)
	}
	return t, true
}

// isPromotedTo reports whether the method of a type is that of an embedded type. Reflection does not tell such
// methods from others, but the compiler has written them.
func (m method) isPromotedTo(t reflect.Type) bool {
	found, ok := m.find(t)
	if !ok || !embeds(t, m.isPromotedFrom) {
		return false
	}
	f := runtime.FuncForPC(found.Func.Pointer())
	if f == nil {
		return false
	}
	file, _ := f.FileLine(f.Entry())
	return file == "<autogenerated>"
}

// isPromotedFrom reports whether a field is embedded and has the method.
func (m method) isPromotedFrom(f reflect.StructField) bool {
	_, ok := m.find(f.Type)
	return ok && f.Anonymous
}

// find returns the method of a type, or else that of a pointer to it.
func (m method) find(t reflect.Type) (reflect.Method, bool) {
	if found, ok := m.of(t); ok {
		return found, true
	}
	return m.of(reflect.PointerTo(t))
}

// embeds reports whether a type is a struct with an embedded field that matches.
func embeds(t reflect.Type, matches func(reflect.StructField) bool) bool {
	return hasField(t, func(f reflect.StructField) bool { return f.Anonymous && matches(f) })
}
