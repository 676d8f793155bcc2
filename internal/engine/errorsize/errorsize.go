// Package errorsize measures the memory that an error keeps alive, if the error is plain data.
//
// Other goroutines may be changing what an error refers to, such as the client that has returned it. To read that would be a data
// race, and to read a map that is being written ends the process. So the types decide, before a value is read. An error is plain
// data if it consists of numbers, strings, times, other errors, and structs, slices and pointers of these. It is not if it refers to
// a map, a function, a channel or anything with a lock, or to a type that could.
package errorsize

import (
	"math"
	"math/bits"
	"reflect"
	"slices"
	"sync"
	"time"
)

// maxSteps bounds the work for one error, and ends a cycle (arbitrary: an error with ten causes takes about fifty).
const maxSteps = 1000

// Of returns the bytes of heap that an error keeps alive. ok is false if the error is not plain data, or has too many parts. Of calls
// no method of the error. Parts that the error shares with others, such as a sentinel, are counted too.
func Of(err error) (size uint32, ok bool) {
	var m measurement
	if !m.add(reflect.ValueOf(&err).Elem()) || m.bytes > math.MaxInt32 {
		return 0, false
	}
	return uint32(m.bytes), true
}

type measurement struct {
	bytes int64
	steps int
}

// add adds what a value refers to, and reports whether that is plain data. The value's own bytes have been added by the caller.
func (m *measurement) add(v reflect.Value) bool {
	if m.steps++; m.steps > maxSteps {
		return false
	}
	t := v.Type()
	switch traits := traitsOf(t); {
	case traits.isFlat:
		return true
	case traits.hasLock:
		return false
	}
	switch t.Kind() {
	case reflect.String:
		m.allocate(int64(v.Len()))
		return true
	case reflect.Struct:
		for i := range v.NumField() { //nolint:modernize // Fields would also build a StructField for each
			if !m.add(v.Field(i)) {
				return false
			}
		}
		return true
	case reflect.Array:
		return m.addElements(v)
	case reflect.Slice:
		m.allocate(int64(v.Cap()) * int64(t.Elem().Size()))
		return v.IsNil() || mayRead(t.Elem()) && m.addElements(v)
	case reflect.Pointer:
		if v.IsNil() {
			return true
		}
		m.allocate(int64(t.Elem().Size()))
		return (t.Implements(errorType) || mayRead(t.Elem())) && m.add(v.Elem())
	case reflect.Interface:
		if v.IsNil() {
			return true
		}
		if v.Elem().Kind() != reflect.Pointer {
			m.allocate(int64(v.Elem().Type().Size()))
		}
		return m.add(v.Elem())
	case reflect.Map, reflect.Func, reflect.Chan:
		return v.IsNil()
	default:
		return false
	}
}

func (m *measurement) addElements(v reflect.Value) bool {
	for i := 0; i < v.Len() && !traitsOf(v.Type().Elem()).isFlat; i++ {
		if !m.add(v.Index(i)) {
			return false
		}
	}
	return true
}

// allocate adds an object of n bytes. The allocator has about eight sizes between two powers of two.
func (m *measurement) allocate(n int64) {
	step := max(int64(1)<<bits.Len64(uint64(n))>>4, 8)
	m.bytes += (n + step - 1) / step * step
}

var errorType = reflect.TypeFor[error]()

// mayRead reports whether a value of a type that an error points to may be read. An error itself may, also with a field that could
// refer to a map or a function: the field may be nil.
func mayRead(t reflect.Type) bool { return t.Implements(errorType) || !traitsOf(t).mayBeShared }

// traits are what a type says of all its values.
type traits struct {
	isFlat      bool // it refers to no memory of its own
	hasLock     bool // it contains a type of package sync or sync/atomic
	mayBeShared bool // it contains or refers to such a type, a map, a function or a channel; interfaces aside
}

var traitsByType sync.Map // from reflect.Type to traits

func traitsOf(t reflect.Type) traits {
	known, ok := traitsByType.Load(t)
	if !ok {
		known, _ = traitsByType.LoadOrStore(t, findTraits(t, make(map[reflect.Type]bool)))
	}
	return known.(traits)
}

// findTraits does the work of traitsOf. followed has the types that pointers and slices have led to already.
func findTraits(t reflect.Type, followed map[reflect.Type]bool) traits {
	switch {
	case t == reflect.TypeFor[time.Time](): // its zone is shared, and never freed
		return traits{isFlat: true}
	case slices.Contains([]string{"sync", "sync/atomic"}, t.PkgPath()):
		return traits{hasLock: true, mayBeShared: true}
	}
	switch t.Kind() {
	case reflect.String, reflect.Interface:
		return traits{}
	case reflect.Map, reflect.Func, reflect.Chan, reflect.UnsafePointer:
		return traits{mayBeShared: true}
	case reflect.Array:
		return findTraits(t.Elem(), followed)
	case reflect.Pointer, reflect.Slice:
		if followed[t.Elem()] {
			return traits{}
		}
		followed[t.Elem()] = true
		return traits{mayBeShared: findTraits(t.Elem(), followed).mayBeShared}
	case reflect.Struct:
		all := traits{isFlat: true}
		for field := range t.Fields() {
			one := findTraits(field.Type, followed)
			all = traits{all.isFlat && one.isFlat, all.hasLock || one.hasLock, all.mayBeShared || one.mayBeShared}
		}
		return all
	default:
		return traits{isFlat: true}
	}
}
