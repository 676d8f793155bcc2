package codec

import (
	"fmt"
	"math"
	"reflect"
	"slices"
)

// A value whose unmarshaler looks something up (lookups.go) needs both of its encodings. Its parts alone would point to
// a copy of the package's variable. Its marshalers alone may round a number, or drop a field or a time zone. So it has:
//
//	byBoth
//	string   what the marshaler has written. The decoder unmarshals a second value from them
//	routes   to the pointers that the unmarshaler has looked up. They count as completed references, which the parts repeat
//	routes   to the constants in the second value, each with the number that it has for the sender
//	bool     the second value is exact, so it can replace the parts if the numbers differ
//	bool     the second value marshals to the same name again. If it does not for the decoder, it points to a default
//	parts
//
// So a pointer that the unmarshaler looks up arrives as that variable, and the other exported fields stay exact. If all fields of
// a type are exported, its marshaler gets copies of its slices and maps (detach.go), and may change them. It must change nothing
// behind a pointer field, or within a value of the user's own type in an interface.
//
// These still arrive as copies, which are not == to the variables of a package:
//
//   - A pointer to a time or to a number of math/big, and the *time.Location within a time. Equal and Cmp compare them.
//   - A map or a slice that is a package's variable.
//   - The pointers of a struct with a lock, if it has binary or gob methods that copy them.
//   - The pointers of a type that has only an unmarshaler, and the pointers in parts that the marshaler omits.
//   - All pointers of a value whose methods fail, or whose unmarshaler itself fills a field that is tagged only peercache:"-".

// A trial is the result of marshaling and unmarshaling a value.
type trial struct {
	pair    *pair
	data    []byte
	arrived reflect.Value
	isExact bool // the arrived value has the content of the original
	kept    int  // the pointers that both values have
}

// try returns the trial of a value, or nil if a method fails. The methods get a shallow copy.
func (p *pair) try(v reflect.Value) *trial { return p.tryCopy(v, copyOf(v)) }

// tryCopy is try with the copy that the methods get.
func (p *pair) tryCopy(v, own reflect.Value) *trial {
	data, arrived, err := p.recovering().roundTrip(own)
	if err != nil {
		return nil
	}
	d := differences{audit: new(audit), kind: Changed, of: v.Type()}
	d.value(shapeOf(v.Type(), whole), v, arrived)
	return &trial{p, data, arrived, len(d.audit.losses) == 0, d.samePointers}
}

// withLookups encodes a value whose shape has lookups and a preferred shape.
func (e *encoder) withLookups(s *shape, v reflect.Value) error {
	switch {
	case slices.Contains(e.tried, s), !s.lookups.constants && v.IsZero():
		// The trial of the root of a tree covers all nodes. One for each node would take quadratic time.
		return e.preferred(s, v, nil)
	case s.byParts() == nil:
		return e.betterPair(s, v)
	}
	r := e.restorationOf(s, v)
	if r != nil && r.hasZone && r.isExact { // the encoding of a zone cannot repeat a reference
		e.fallback(v, r.data, r.arrived)
		return nil
	}
	e.tried = append(e.tried, s)
	err := e.preferred(s, v, r)
	e.tried = e.tried[:len(e.tried)-1]
	return err
}

// betterPair encodes a value that has two pairs, and parts that do not suffice. Binary methods are the more exact ones,
// but often copy what a pointer points to, and write the numbers of constants.
func (e *encoder) betterPair(s *shape, v reflect.Value) error {
	fallback := s.pair.try(v)
	if fallback == nil || v.IsZero() && !fallback.isExact {
		return e.preferred(s, v, nil)
	}
	switch best := s.preferred.pair.try(v); {
	case best == nil, fallback.kept > best.kept,
		fallback.kept == best.kept && s.lookups.constants && (fallback.isExact || !best.isExact):
		e.fallback(v, fallback.data, fallback.arrived)
		return nil
	default:
		return e.preferred(s, v, nil)
	}
}

// restorationOf returns what the unmarshaler of a value looks up, or nil if that is nothing.
func (e *encoder) restorationOf(s *shape, v reflect.Value) *restoration {
	if e.copied.has(s, v) {
		return nil
	}
	r := firstTrial(s, v)
	if r == nil {
		return nil
	}
	e.copied.add(s, v, r)
	if r.hasSecret { // behind a reference, where the original must not be cleared
		v = copyOf(v)
		clearKeptBack(v)
		r = nil
		if copyByParts(s, v, e.tried) == nil {
			r = findLookups(s, v, true)
		}
	}
	if r == nil || r.hasSecret || !r.hasLookups() {
		return nil
	}
	return r
}

func (r *restoration) hasLookups() bool {
	return len(r.pointers) > 0 || len(r.constants) > 0 || r.hasZone
}

// firstTrial is findLookups for the value itself, without its own fields that are kept back.
func firstTrial(s *shape, v reflect.Value) *restoration {
	v = copyOf(v)
	clearKeptBack(v)
	return findLookups(s, v, false)
}

// findLookups tries the methods of a value, and returns nil if they fail. isCopy says that the value points to copies of the
// program's variables.
func findLookups(s *shape, v reflect.Value, isCopy bool) *restoration {
	t := s.pair.tryCopy(v, detached(s.preferred, v))
	if t == nil {
		return nil
	}
	if !t.isExact || isCopy {
		// The unmarshaler may have moved or dropped parts. What two of its results share, it has looked up.
		v = reflect.New(s.t).Elem()
		if recovered(func() error { return t.pair.unmarshal(v.Addr().Interface(), append([]byte{}, t.data...)) }) != nil {
			return nil
		}
	}
	r := &restoration{trial: t, isEnumStruct: s.lookups.isEnumStruct}
	r.find(s.preferred, t.arrived, v)
	return r
}

// copyByParts replaces an addressable value by a deep copy, which lacks the fields with the tag peercache:"-".
func copyByParts(s *shape, v reflect.Value, tried []*shape) error {
	e := encoder{limit: math.MaxInt, tried: append(slices.Clip(tried), s)}
	if err := e.value(s.preferred, v); err != nil {
		return err
	}
	v.SetZero()
	return new(decoder).whole(s.preferred, string(e.buf), v)
}

// clearKeptBack sets the exported fields with the tag peercache:"-" to zero, within the bytes of an addressable value. Its
// marshaler does not know that tag.
func clearKeptBack(v reflect.Value) {
	for i := 0; v.Kind() == reflect.Struct && i < v.NumField(); i++ {
		switch f := v.Field(i); {
		case f.CanSet() && isKeptBack(v.Type().Field(i)):
			f.SetZero()
		case f.Kind() == reflect.Struct:
			clearKeptBack(f)
		}
	}
}

// restoration writes all that precedes the parts. It must be within a trial of the encoder, which may rewind it.
func (e *encoder) restoration(r *restoration) {
	e.uint(byBoth)
	e.string(string(r.data))
	pointers := r.sortedPointers()
	e.uint(uint64(len(pointers)))
	for _, p := range pointers {
		e.string(p.route)
		e.visits.raise(p.reference, firstDone+e.completed)
		e.completed++
		e.begun = append(e.begun, p.reference)
		e.hasRestored = true
	}
	slices.Sort(r.constants) // maps are walked in any order
	e.uint(uint64(len(r.constants)))
	for _, route := range r.constants {
		e.string(route)
	}
	e.bool(r.isExact)
	e.bool(len(pointers) > 0 && r.repeatsName())
}

// repeatsName reports whether the marshaler has written a name, and writes it again for the arrived value.
func (t *trial) repeatsName() bool {
	return isName(t.data) && t.pair.checkKnown(t.arrived, string(t.data)) == nil
}

// isName is false for an object or a list of JSON, which often has fields that are computed from the time of day.
func isName(data []byte) bool { return len(data) > 0 && data[0] != '{' && data[0] != '[' }

// restored decodes what follows byBoth.
func (d *decoder) restored(s *shape, v reflect.Value) {
	data, second := d.string(), reflect.New(s.t).Elem()
	if !d.require(s.lookups.exist() && s.byParts() != nil) {
		return
	}
	d.fail(s.pair.unmarshal(second.Addr().Interface(), []byte(data)))
	for n := d.uint(); n > 0 && d.err == nil; n-- {
		pointer, ok := follow(d.string(), s.preferred, second)
		if !ok || pointer.Kind() != reflect.Pointer || pointer.IsNil() {
			d.fail(fmt.Errorf("%v does not restore a pointer that it restores in the sender's program", s.t))
		}
		d.completed = append(d.completed, completion{v: pointer})
	}
	isRenumbered := false
	for n := d.uint(); n > 0 && d.err == nil; n-- {
		_, ok := follow(d.string(), s.preferred, second)
		isRenumbered = isRenumbered || !ok
	}
	isExact := d.uint() != 0
	if repeatsName := d.uint() != 0; repeatsName && d.err == nil {
		d.fail(s.pair.checkKnown(second, data))
	}
	d.value(s.preferred, v)
	switch {
	case d.err != nil:
	case isRenumbered && isExact:
		d.fail(s.pair.checkKnown(second, data))
		v.Set(second)
	case isRenumbered:
		d.fail(fmt.Errorf("the constants in %v have other numbers in the sender's program", s.t))
	}
}
