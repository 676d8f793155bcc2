package codec

import (
	"reflect"
	"slices"
	"time"
)

// Where the user's code encodes a value, nothing says that it is exact. So the value is compared with its decoded copy.
//
// Equal cannot do that: it asks whether two values arrive alike, and so ignores just what marshalers lose.

// Differences returns the parts in which a value and its decoded copy differ. Both are pointers of one type.
func Differences(loaded, decoded any) []Loss {
	a := audit{root: nameOf(reflect.TypeOf(loaded).Elem())}
	a.compare(reflect.ValueOf(loaded).Elem(), reflect.ValueOf(decoded).Elem(), Changed)
	return a.losses
}

// differ reports whether an addressable value has changed in its decoded copy.
func differ(loaded, decoded reflect.Value) bool {
	var a audit
	a.compare(loaded, decoded, Changed)
	return a.changes > 0
}

// compare notes the parts in which an addressable value and its decoded copy differ.
func (a *audit) compare(loaded, decoded reflect.Value, kind LossKind) {
	d := differences{audit: a, kind: kind, of: loaded.Type()}
	d.value(shapeOf(loaded.Type(), whole), loaded, decoded)
}

// differences walks a value and its copy. It follows a reference only if the copy has it too, so it does not reach
// the shared objects of the program that a value may point to.
type differences struct {
	audit     *audit
	kind      LossKind
	of        reflect.Type
	isPrivate bool // the current part is beneath an unexported field
	met       map[encounter]bool

	samePointers int // that both values have in the same place
}

func (d *differences) value(s *shape, a, b reflect.Value) {
	switch s.kind {
	case structKind:
		d.object(s, a, b)
	case arrayKind:
		d.elements(s, a, b)
	case pointerKind, sliceKind, mapKind:
		d.reference(s, a, b)
	case interfaceKind:
		if t := typeIn(a); d.expect(t == typeIn(b)) && t != nil {
			d.value(shapeOf(t, whole), copyOf(a.Elem()), copyOf(b.Elem()))
		}
	case messageKind:
		d.expect(equal(s, a, b))
	case timeKind:
		d.expect(isSameTime(timeOf(a), timeOf(b)))
	case locationKind:
		if d.expect(equalLeaves(s, a, b)) && !a.IsNil() && a.Pointer() == b.Pointer() {
			d.samePointers++
		}
	case otherKind: // functions and channels have no content to compare
		d.expect(a.IsNil() == b.IsNil())
	case bytesKind:
		d.expect(equalLeaves(s, a, b) || d.areEmpty(a, b))
	default:
		d.expect(equalLeaves(s, a, b))
	}
}

// expect notes a difference unless ok, and returns ok.
func (d *differences) expect(ok bool) bool {
	if !ok {
		d.audit.note(d.kind, d.of)
	}
	return ok
}

// object compares two structs. Unexported fields may spell the same value in several ways, or cache a result, as those of
// a fraction do. Only the type knows that.
func (d *differences) object(s *shape, a, b reflect.Value) {
	losses, changes := len(d.audit.losses), d.audit.changes
	d.fields(s, a, b)
	if d.audit.changes > changes && hasUnexportedData(s.t) && !containsLock(s.t) && callsItselfEqual(a, b) {
		found := slices.Clone(d.audit.losses[losses:])
		d.audit.losses, d.audit.changes = d.audit.losses[:losses], changes
		for _, loss := range found {
			loss.Kind = Equivalent
			d.audit.add(loss)
		}
	}
}

func (d *differences) fields(s *shape, a, b reflect.Value) {
	wasPrivate := d.isPrivate
	for i := range s.fields {
		if f := &s.fields[i]; f.audited {
			d.isPrivate = wasPrivate || f.private
			d.audit.path.push(step{name: f.name})
			d.value(f.shape, f.of(a), f.of(b))
			d.audit.path.pop()
		}
	}
	d.isPrivate = wasPrivate
}

func (d *differences) elements(s *shape, a, b reflect.Value) {
	for i := range a.Len() {
		d.value(s.elem, a.Index(i), b.Index(i))
	}
}

func (d *differences) reference(s *shape, a, b reflect.Value) {
	if a.IsNil() || b.IsNil() {
		d.expect(a.IsNil() == b.IsNil() || s.kind != pointerKind && d.areEmpty(a, b))
		return
	}
	m := encounter{s, a.UnsafePointer(), b.UnsafePointer(), 1}
	if s.kind != pointerKind {
		m.len = a.Len()
	} else if m.a == m.b {
		d.samePointers++
	}
	if s.kind != pointerKind && !d.expect(b.Len() == m.len) || m.a == m.b || d.met[m] {
		return
	}
	if s.shareable { // no other reference can be part of a cycle
		if d.met == nil {
			d.met = make(map[encounter]bool)
		}
		d.met[m] = true
	}
	switch s.kind {
	case pointerKind:
		d.value(s.elem, a.Elem(), b.Elem())
	case sliceKind:
		d.elements(s, a, b)
	default:
		d.entries(s, a, b)
	}
}

// areEmpty reports whether two slices or maps are empty, in a place where no caller can tell that from nil. It does not
// read a map that the copy lacks, which other goroutines may be changing.
func (d *differences) areEmpty(a, b reflect.Value) bool {
	return d.isPrivate && b.Len() == 0 && (a.IsNil() || a.Kind() == reflect.Slice && a.Len() == 0)
}

func (d *differences) entries(s *shape, a, b reflect.Value) {
	for key, elem := range a.Seq2() {
		other := b.MapIndex(key)
		switch {
		case !other.IsValid():
			// An equal key need not be found if it has a time, a pointer or a NaN.
			d.expect(!isScalar(s.key.t) || !key.Equal(key))
		case s.key.kind == stringKind:
			d.audit.path.push(step{key.String(), true})
			d.value(s.elem, copyOf(elem), copyOf(other))
			d.audit.path.pop()
		default:
			d.value(s.elem, copyOf(elem), copyOf(other))
		}
	}
}

// isSameTime reports whether a time has kept its instant and its zone. A zone without a name is only an offset, and on
// most servers the local zone is UTC by another name.
func isSameTime(a, b time.Time) bool {
	abbreviation, offset := a.Zone()
	otherAbbreviation, otherOffset := b.Zone()
	name := a.Location().String()
	return a.Round(0).Equal(b) && offset == otherOffset &&
		(name == b.Location().String() || name == "" || abbreviation == "UTC" && otherAbbreviation == "UTC")
}

// callsItselfEqual reports whether two addressable values are equal by their method Equal or Cmp. The methods get
// copies, because some convert their receiver. The names must be constants: see method.
func callsItselfEqual(a, b reflect.Value) (isEqual bool) {
	receiver, argument := copyOf(a).Addr(), copyOf(b).Addr()
	m := receiver.MethodByName("Equal")
	if !m.IsValid() {
		m = receiver.MethodByName("Cmp")
	}
	if !m.IsValid() || m.Type().NumIn() != 1 || m.Type().NumOut() != 1 {
		return false
	}
	switch m.Type().In(0) {
	case argument.Type():
	case b.Type():
		argument = argument.Elem()
	default: // the method of an embedded type does not know the other fields
		return false
	}
	_ = recovered(func() error { // a method that panics has not called them equal
		result := m.Call([]reflect.Value{argument})[0]
		isEqual = result.Kind() == reflect.Bool && result.Bool() || result.CanInt() && result.Int() == 0
		return nil
	})
	return isEqual
}
