package codec

import (
	"encoding/binary"
	"errors"
	"math"
	"math/bits"
	"reflect"
	"slices"
	"time"
	"unsafe"
)

var errMalformed = errors.New("malformed encoding")

// A decoder decodes one value, into parts that are addressable and zero. After an error it reads only zeros.
type decoder struct {
	data      string // the rest
	err       error  // the first
	unclaimed int    // see claim
	depth     int
	completed []completion // the shareable references, by their numbers

	// For derive.go.
	size       int64 // of all data
	repeated   int64 // bytes that the repeated references would take if they were not shared, up to maxCount
	spelledOut int64 // those of them in values that were turned into JSON
	isDeriving bool
}

// A completion is a reference that later ones may repeat.
type completion struct {
	v    reflect.Value
	size int64 // its bytes, with those of the references that it repeats
}

// maxCount keeps the sums of repeated bytes from overflowing.
const maxCount = 1 << 40

// whole decodes data into an addressable value that is zero.
func (d *decoder) whole(s *shape, data string, v reflect.Value) error {
	d.data, d.unclaimed, d.size = data, len(data), int64(len(data))
	d.value(s, v)
	if d.data != "" {
		d.fail(errMalformed)
	}
	return d.err
}

func (d *decoder) value(s *shape, v reflect.Value) {
	if s.derives && !d.isDeriving {
		d.derived(s, v)
		return
	}
	if d.depth++; d.depth > maxDepth {
		d.fail(errTooDeep)
	}
	switch s.kind {
	case arrayKind:
		if v.Len() == 0 {
			d.uint()
		}
		d.elements(s, v)
	case structKind:
		if len(s.fields) == 0 {
			d.uint()
		}
		for i := range s.fields {
			d.value(s.fields[i].shape, s.fields[i].of(v))
		}
	case pointerKind, sliceKind, mapKind:
		d.reference(s, v)
	case interfaceKind:
		d.dynamic(s, v)
	case pairKind:
		d.pair(s, v)
	default:
		d.leaf(s, v)
	}
	d.depth--
}

// leaf decodes a value whose parts, if it has any, are not this package's concern.
func (d *decoder) leaf(s *shape, v reflect.Value) {
	switch s.kind {
	case boolKind:
		v.SetBool(d.uint() != 0)
	case intKind:
		n := d.int()
		d.require(!v.OverflowInt(n)) // an int of a peer with 64 bits may not fit
		v.SetInt(n)
	case uintKind:
		n := d.uint()
		d.require(!v.OverflowUint(n))
		v.SetUint(n)
	case floatKind:
		v.SetFloat(d.float())
	case complexKind:
		v.SetComplex(complex(d.float(), d.float()))
	case locationKind:
		v.Set(reflect.ValueOf(d.location()))
	case timeKind:
		*(*time.Time)(v.Addr().UnsafePointer()) = d.time() // Set would allocate
	case stringKind:
		v.SetString(d.string())
	case bytesKind:
		v.SetBytes(d.bytes())
	case byteArrayKind:
		copy(v.Bytes(), d.take(uint64(v.Len())))
	case messageKind:
		d.message(v)
	}
}

func (d *decoder) elements(s *shape, v reflect.Value) {
	for i := 0; i < v.Len() && d.err == nil; i++ {
		d.value(s.elem, v.Index(i))
	}
}

// reference decodes a pointer, a slice or a map. It can repeat only one that is complete, so the value has no
// cycle.
func (d *decoder) reference(s *shape, v reflect.Value) {
	header := d.uint()
	if header == 0 {
		return
	}
	i := header / 2
	if header%2 == 1 {
		if d.require(i < uint64(len(d.completed)) && d.completed[i].v.Type().AssignableTo(s.t)) {
			v.Set(d.completed[i].v)
			d.repeated = min(d.repeated+d.completed[i].size, maxCount)
		}
		return
	}
	n := header/2 - 1
	if !d.claim(n, s) {
		return
	}
	var made reflect.Value
	start := d.position()
	switch s.kind {
	case pointerKind:
		if !d.require(n == 1) {
			return
		}
		made = reflect.New(s.elem.t)
		d.value(s.elem, made.Elem())
	case sliceKind:
		if !s.shareable && n > 0 { // MakeSlice would also allocate a header
			v.Grow(int(n))
			v.SetLen(int(n))
			v.SetCap(int(n)) // see bytes
			d.elements(s, v)
			return
		}
		made = reflect.MakeSlice(s.t, int(n), int(n))
		d.elements(s, made)
	default:
		made = d.entries(s, int(n))
	}
	v.Set(made)
	if s.shareable && n > 0 {
		d.completed = append(d.completed, completion{made, d.position() - start})
	}
}

// position grows with each byte that is read or repeated.
func (d *decoder) position() int64 { return d.repeated - int64(len(d.data)) }

// claim reports whether the data can hold n more elements, before they are allocated. Each takes bytes that no
// other has claimed. To compare n with the rest of the data would not do: each level of nested slices could
// claim all of it again.
func (d *decoder) claim(n uint64, s *shape) bool {
	least := s.elem.least
	if s.kind == mapKind {
		least += s.key.least
	}
	if !d.require(n <= uint64(d.unclaimed/least)) {
		return false
	}
	d.unclaimed -= int(n) * least
	return true
}

func (d *decoder) entries(s *shape, n int) reflect.Value {
	m := reflect.MakeMapWithSize(s.t, n)
	if n == 0 {
		return m
	}
	entry := reflect.New(s.entries.Elem()).Elem()
	key, elem := entry.Field(0), entry.Field(1)
	for range n {
		entry.SetZero()
		d.value(s.key, key)
		d.value(s.elem, elem)
		if !d.require(s.key.kind < arrayKind || key.Comparable()) { // an interface may hold a slice
			break
		}
		m.SetMapIndex(key, elem)
	}
	return m
}

func (d *decoder) uint() uint64 {
	n, size := binary.Uvarint(unsafe.Slice(unsafe.StringData(d.data), len(d.data))) // it only reads
	if !d.require(size > 0) {
		return 0
	}
	d.data = d.data[size:]
	return n
}

func (d *decoder) int() int64 {
	n := d.uint()
	return int64(n>>1) ^ -int64(n&1)
}

func (d *decoder) float() float64 { return math.Float64frombits(bits.ReverseBytes64(d.uint())) }
func (d *decoder) string() string { return d.take(d.uint()) }

// bytes returns a copy without spare capacity: readers share it, and one of them may append to it.
func (d *decoder) bytes() []byte {
	n := d.uint()
	if n == 0 {
		return nil
	}
	b := []byte(d.take(n - 1))
	if d.err != nil {
		return nil
	}
	return slices.Clip(b)
}

func (d *decoder) take(n uint64) string {
	if !d.require(n <= uint64(len(d.data))) {
		return ""
	}
	s := d.data[:n]
	d.data = d.data[n:]
	return s
}

// require fails unless a condition holds, and reports whether the decoder can continue.
func (d *decoder) require(ok bool) bool {
	if !ok {
		d.fail(errMalformed)
	}
	return d.err == nil
}

// fail ends the decoding, unless err is nil.
func (d *decoder) fail(err error) {
	if err != nil && d.err == nil {
		d.err, d.data = err, ""
	}
}
