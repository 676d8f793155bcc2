package codec

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"math/bits"
	"reflect"
	"slices"
	"unsafe"
)

var (
	errCycle = errors.New("refers to a value that contains it (a cycle); fix: tag a field of the cycle `peercache:\"-\"`, " +
		"or give its type functions with TypeAs in Options.Types")
	errTooDeep = errors.New("the value is nested too deeply")
)

// An encoder encodes one value. All structs and arrays that it meets are addressable. After an error, its path leads to the
// part that has failed.
type encoder struct {
	audit
	buf      []byte // the encoding so far, or its end: see large.go
	earlier  pieces // what precedes buf
	splits   bool   // earlier may get further pieces
	limit    int
	compares bool // see Report

	depth     int
	visits    visits // of shareable references: begun, or firstDone and its number
	completed int64  // how many of them are done

	trials int         // the preferred encodings that are being tried: see choice.go
	begun  []reference // the shareable references that were begun within trials

	tried       []*shape   // the pairs above the current part whose lookups were tried: see restore.go
	copied      copiedSets // the values that need no trial: see copied.go
	hasRestored bool       // visits has a pointer that an unmarshaler restores, which need not be shareable

	zonedTimes int  // counts the times so far for which keepsLocation is false
	hasLostKey bool // the key that was encoded last will not be comparable
	hasDerived bool // the value has a part whose shape derives
}

const (
	begun     = 1
	firstDone = 2
)

// whole encodes an addressable value. r may be nil.
func (e *encoder) whole(s *shape, v reflect.Value, limit int, r *Report) error {
	e.limit, e.compares = limit, r != nil && r.Compare
	err := e.value(s, v)
	switch {
	case errors.Is(err, ErrTooLarge): // no part is to blame
		return ErrTooLarge
	case err != nil:
		return fmt.Errorf("%s: %w", e.path.format(e.root, true), err)
	case e.compares && e.hasDerived:
		decoded := reflect.New(s.t).Elem()
		if err := new(decoder).whole(s, e.joined(), decoded); err != nil {
			return err
		}
		e.compareDerived(s, v, decoded)
	}
	if r != nil {
		r.Losses = e.losses
	}
	return nil
}

func (e *encoder) value(s *shape, v reflect.Value) (err error) {
	if e.depth++; e.depth > maxDepth {
		return errTooDeep
	}
	e.hasDerived = e.hasDerived || s.derives
	if len(e.buf) > maxPooled {
		e.splitIfFull()
	}
	switch s.kind {
	case arrayKind:
		err = e.array(s, v)
	case structKind:
		err = e.fields(s, v)
	case pointerKind, sliceKind, mapKind:
		err = e.reference(s, v)
	case interfaceKind:
		err = e.dynamic(s, v)
	case pairKind:
		err = e.pair(s, v)
	case messageKind:
		err = e.message(s, v)
	default:
		e.leaf(s, v)
	}
	e.depth--
	if err == nil && e.size() > e.limit {
		return ErrTooLarge
	}
	return err
}

// leaf encodes a value without parts.
func (e *encoder) leaf(s *shape, v reflect.Value) {
	switch s.kind {
	case boolKind:
		e.bool(v.Bool())
	case intKind:
		e.int(v.Int())
	case uintKind:
		e.uint(v.Uint())
	case floatKind:
		e.float(v.Float())
	case complexKind:
		e.float(real(v.Complex()))
		e.float(imag(v.Complex()))
	case locationKind:
		e.location(locationOf(v))
	case timeKind:
		e.time(timeOf(v))
	case stringKind:
		e.string(v.String())
	case bytesKind:
		e.bytesOfValue(v.Bytes(), v.IsNil())
	case byteArrayKind:
		e.buf = append(e.buf, v.Bytes()...)
	}
}

func (e *encoder) array(s *shape, v reflect.Value) error {
	if v.Len() == 0 {
		e.uint(0) // every value takes a byte: see decoder.claim
	}
	return e.elements(s, v)
}

func (e *encoder) elements(s *shape, v reflect.Value) error {
	for i := range v.Len() {
		if err := e.value(s.elem, v.Index(i)); err != nil {
			return err
		}
	}
	return nil
}

func (e *encoder) fields(s *shape, v reflect.Value) error {
	if len(s.fields) == 0 {
		e.uint(0)
	}
	top := len(e.path)
	e.path.push(step{})
	for i := range s.fields {
		f := &s.fields[i]
		e.path[top].name = f.name
		if err := e.value(f.shape, f.of(v)); err != nil {
			return err
		}
	}
	e.path.pop()
	return nil
}

// reference encodes a pointer, a slice or a map. One that a value refers to several times is encoded once.
// Otherwise 30 levels of two pointers to the next level would become a billion copies.
func (e *encoder) reference(s *shape, v reflect.Value) (err error) {
	if v.IsNil() {
		e.uint(0)
		return nil
	}
	r := referenceTo(s, v)
	shareable := s.shareable && r.len > 0
	if shareable {
		switch visit := e.visits.raise(r, begun); {
		case visit == begun:
			return errCycle
		case visit >= firstDone:
			e.uint(2*uint64(visit-firstDone) + 1)
			return nil
		case e.trials > 0:
			e.begun = append(e.begun, r)
		}
	} else if e.hasRestored {
		if visit := e.visits.number(r); visit >= firstDone {
			e.uint(2*uint64(visit-firstDone) + 1)
			return nil
		}
	}
	n := r.len
	switch s.kind {
	case pointerKind:
		e.count(n)
		err = e.value(s.elem, v.Elem())
	case sliceKind:
		e.count(n)
		err = e.elements(s, v)
	default:
		n, err = e.entries(s, v)
	}
	switch {
	case shareable && n > 0:
		e.visits.raise(r, firstDone+e.completed)
		e.completed++
	case shareable: // all entries are lost, and the decoder gives an empty map no number
		e.visits.forget(r)
	}
	return err
}

// count begins a reference with n elements.
func (e *encoder) count(n int) { e.uint(2 * uint64(n+1)) }

// entries encodes the entries of a map in the order of their encoded keys, so that the encoding of a value is
// always the same. It returns how many it has encoded.
func (e *encoder) entries(s *shape, v reflect.Value) (int, error) {
	type key struct{ index, from, to int }
	entries, keys, start := reflect.MakeSlice(s.entries, v.Len(), v.Len()), make([]key, 0, v.Len()), len(e.buf)
	splits := e.splits
	e.splits = false // the keys are sorted within buf
	zonedTimes := e.zonedTimes
	for i, iter := 0, v.MapRange(); iter.Next(); i++ {
		entry, from := entries.Index(i), len(e.buf)
		entry.Field(0).SetIterKey(iter)
		entry.Field(1).SetIterValue(iter)
		e.hasLostKey = false
		if err := e.value(s.key, entry.Field(0)); err != nil {
			return 0, err
		}
		if !e.hasLostKey {
			keys = append(keys, key{i, from - start, len(e.buf) - start})
		}
	}
	if e.zonedTimes > zonedTimes {
		e.note(ZoneInKey, s.key.t)
	}
	e.splits = splits
	encoded := bytes.Clone(e.buf[start:])
	e.buf = e.buf[:start]
	e.count(len(keys))
	slices.SortFunc(keys, func(a, b key) int { return bytes.Compare(encoded[a.from:a.to], encoded[b.from:b.to]) })
	for _, k := range keys {
		e.buf = append(e.buf, encoded[k.from:k.to]...)
		if err := e.entry(s, entries.Index(k.index)); err != nil {
			return 0, err
		}
	}
	return len(keys), nil
}

// entry encodes the element of a map's entry.
func (e *encoder) entry(s *shape, entry reflect.Value) error {
	if s.key.kind != stringKind {
		return e.value(s.elem, entry.Field(1))
	}
	e.path.push(step{entry.Field(0).String(), true})
	if err := e.value(s.elem, entry.Field(1)); err != nil {
		return err
	}
	e.path.pop()
	return nil
}

func (e *encoder) uint(n uint64)   { e.buf = binary.AppendUvarint(e.buf, n) }
func (e *encoder) int(n int64)     { e.buf = binary.AppendVarint(e.buf, n) }
func (e *encoder) float(f float64) { e.uint(bits.ReverseBytes64(math.Float64bits(f))) }

func (e *encoder) bool(b bool) {
	if b {
		e.uint(1)
	} else {
		e.uint(0)
	}
}

func (e *encoder) string(s string) {
	e.uint(uint64(len(s)))
	e.write(s)
}

// bytesOfValue is bytes for a part of the value, which does not change while the value is encoded.
func (e *encoder) bytesOfValue(b []byte, absent bool) {
	if absent {
		e.uint(0)
		return
	}
	e.uint(uint64(len(b)) + 1)
	e.write(unsafe.String(unsafe.SliceData(b), len(b)))
}

// bytes copies b at once, so that it may be the buffer of a marshaler.
func (e *encoder) bytes(b []byte, absent bool) {
	if absent {
		e.uint(0)
		return
	}
	e.uint(uint64(len(b)) + 1)
	e.buf = append(e.buf, b...)
}
