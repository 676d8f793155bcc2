package codec

import (
	"cmp"
	"errors"
	"reflect"
)

// A type with marshalers has several encodings. They are, from the most exact to the least:
//
//  1. its parts, as if it had no methods, provided that all parts are exported and can be encoded
//  2. the first of bestPairs
//  3. the first of fallbackPairs
//
// A shape prefers 1 or else 2, and keeps 3 for the values that this encoding fails. Examples are a tree whose
// UnmarshalJSON restores the pointers to the parents, and a struct whose UnmarshalJSON knows the type in its interface.
//
// Parts and binary methods make copies. That is wrong for an enum, whose numbers a deploy may change (enum.go), and for a type
// whose unmarshaler looks up a variable or a constant (restore.go). These try 3 for every value.
//
// So 1 applies to a named number, string, slice, array or map, and to a struct that has only exported fields and no lock. It does not
// apply if a field is tagged json:"-" and contains a pointer, map or interface, because that field would be dropped. The methods
// come in this order: MarshalBinary or GobEncode, MarshalText, MarshalJSON, each with its counterpart. One of the two methods for
// JSON may be replaced by the method for text.
//
// The rare cases are:
//
//   - 3 is also used for a value that the preferred encoding changes, if 3 does not change it.
//   - A UUID, which here means any [16]byte with a pair, is always encoded by its methods.
//   - The zero value of a type needs no methods, so it does not matter if they reject it.
//   - A struct that has its methods only from an embedded type is encoded field by field.
//   - A marshaler without an unmarshaler is never called to encode a value.
//   - An UnmarshalJSON without a marshaler is called only to restore the fields that json:"-" leaves out (derive.go).

func hasPair(t reflect.Type) bool { return fallbackPairOf(t) != nil || bestPairOf(t) != nil }

// A choice is the shape of a type with marshalers, and the shape that the type would have without them.
type choice struct{ shape, parts *shape }

// withMarshalers begins the shape of a type that has a pair.
func (p *planner) withMarshalers(s *shape) {
	t, fallback := s.t, fallbackPairOf(s.t)
	isBytes := (t.Kind() == reflect.Slice || t.Kind() == reflect.Array) && p.isByte(t.Elem(), s.view) && !mayBeConstant(t.Elem())
	switch {
	case isBytes && t.Kind() == reflect.Array && t.Len() == 16 && fallback != nil:
		// A UUID. Its text is exact, and most structs have one, whose fingerprints should survive upgrades.
		p.withPair(s, fallback)
	case isEnum(t):
		p.withPair(s, cmp.Or(fallback, bestPairOf(t)))
		s.isEnum, s.preferred = true, p.newShape(t, s.view)
		p.byKind(s.preferred)
	case isBytes, isScalar(t):
		p.byKind(s)
	default:
		p.withPair(s, cmp.Or(fallback, bestPairOf(t)))
		parts := p.newShape(t, s.view)
		p.byKind(parts)
		p.choices = append(p.choices, choice{s, parts})
	}
}

// choose gives that shape its preferred one.
func (p *planner) choose(c choice) {
	s, t := c.shape, c.shape.t
	found := checkOwnParts(c.parts)
	usable := found.err == nil && (s.view != asKey || p.hasKeyParts(t, true))
	switch best := bestPairOf(t); {
	case fallbackPairOf(t) == nil: // as with gob methods alone. They are used only where the parts do not suffice
		if usable && !hasField(t, func(f reflect.StructField) bool { return fateOf(t, f) == private }) {
			s.preferred = c.parts
		}
	case usable && len(found.dropped) == 0 && !s.locked && !hasUnexportedData(t):
		s.preferred = c.parts
	case best != nil && best != s.pair:
		s.preferred = p.withPair(p.newShape(t, s.view), best.recovering())
	}
}

// withLookups completes the shapes of all choices. The lookups of one may lie within the parts of another.
func (p *planner) withLookups() {
	for _, c := range p.choices {
		c.shape.lookups, c.shape.delegations = lookupsOf(c.shape), new(delegations)
	}
	for _, c := range p.choices {
		if s := c.shape; s.pair == gobPair && s.preferred != nil && !s.lookups.exist() { // it needs no fallback
			*s = *c.parts
			s.hasPair = true
		}
	}
}

// The first byte of a value whose shape has a preferred one.
const (
	byPreferred = iota
	byFallback
	byBoth // see restore.go
)

func (e *encoder) pair(s *shape, v reflect.Value) error {
	switch {
	case s.isEnum:
		e.enum(s, v)
		return nil
	case s.preferred != nil && s.lookups.exist():
		return e.withLookups(s, v)
	case s.preferred != nil:
		return e.preferred(s, v, nil)
	case !s.locked && v.IsZero():
		e.zero(s, v)
		return nil
	}
	before := e.size()
	arrived, err := e.marshaled(s.pair, v)
	switch {
	case err != nil && v.IsZero():
		e.truncate(before)
		e.bytes(nil, true)
		return nil
	case err != nil:
		return err
	case s.pair.hasMethods() && (e.compares || e.trials > 0):
		e.compare(v, arrived, Changed)
	case e.compares && !isBuiltIn(s.pair):
		e.compare(v, arrived, Converted)
	}
	return nil
}

// marshaled is [pair.roundTrip] for bytes that belong into the encoding, which saves a copy.
func (e *encoder) marshaled(p *pair, v reflect.Value) (arrived reflect.Value, err error) {
	data, err := p.marshal(v.Addr().Interface())
	if err != nil {
		return arrived, err
	}
	e.bytes(data, false)
	return p.arrive(v.Type(), data)
}

// zero encodes the zero value of a pair. Many marshalers fail for it, or write what their unmarshalers refuse. But it may
// also be the first constant of an enum.
func (e *encoder) zero(s *shape, v reflect.Value) {
	if s.lookups.constants {
		if t := s.pair.try(v); t != nil && t.arrived.IsZero() {
			e.bytes(t.data, false)
			return
		}
	}
	e.bytes(nil, true)
}

// preferred tries the preferred encoding of a value. It uses the fallback if that encoding fails, or if it changes the
// value and the fallback does not. r may be nil.
func (e *encoder) preferred(s *shape, v reflect.Value, r *restoration) error {
	before := e.mark()
	e.trials++
	if r != nil {
		e.restoration(r)
	} else {
		e.uint(byPreferred)
	}
	err := e.value(s.preferred, v)
	e.trials--
	switch {
	case err == nil && e.changes == before.changes, errors.Is(err, ErrTooLarge):
		return err
	case e.trials > 0 && (errors.Is(err, errCycle) || errors.Is(err, errTooDeep)):
		return err // only the marshalers of the outermost value know the whole cycle
	}
	data, arrived, fallbackErr := s.pair.recovering().roundTrip(v)
	if fallbackErr != nil || err == nil && differ(v, arrived) {
		return err
	}
	e.rewind(before)
	e.fallback(v, data, arrived)
	return nil
}

// fallback encodes a value by the bytes of its marshaler, which arrive as another value.
func (e *encoder) fallback(v reflect.Value, data []byte, arrived reflect.Value) {
	e.compare(v, arrived, Changed)
	e.uint(byFallback)
	e.bytes(data, false)
}

// A mark is the state of an encoder, to which it can return.
type mark struct {
	size, depth, steps, begun, losses, changes int
	completed                                  int64
	hasLostKey                                 bool
}

func (e *encoder) mark() mark {
	return mark{e.size(), e.depth, len(e.path), len(e.begun), len(e.losses), e.changes, e.completed, e.hasLostKey}
}

func (e *encoder) rewind(to mark) {
	for _, r := range e.begun[to.begun:] {
		e.visits.forget(r)
	}
	e.truncate(to.size)
	e.begun, e.path, e.losses = e.begun[:to.begun], e.path[:to.steps], e.losses[:to.losses]
	e.depth, e.changes, e.completed, e.hasLostKey = to.depth, to.changes, to.completed, to.hasLostKey
}

func (d *decoder) pair(s *shape, v reflect.Value) {
	if s.isEnum {
		d.enum(s, v)
		return
	}
	if s.preferred != nil {
		switch d.uint() {
		case byBoth:
			d.restored(s, v)
			return
		case byPreferred:
			d.value(s.preferred, v)
			return
		case byFallback:
		default:
			d.fail(errMalformed)
		}
	}
	if data := d.bytes(); data != nil {
		d.fail(s.pair.unmarshal(v.Addr().Interface(), data))
	}
}
