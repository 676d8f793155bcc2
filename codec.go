package peercache

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"reflect"
	"runtime/debug"
	"strings"
	"sync"
	"time"
	"unsafe"

	"github.com/golang/protobuf/proto"
	"google.golang.org/protobuf/protoadapt"

	"github.com/peercache/peercache/internal/clock"
	"github.com/peercache/peercache/internal/fingerprint"
	"github.com/peercache/peercache/internal/wire"
	"github.com/peercache/peercache/lru"
)

// How values become bytes and back: ByteView, codecs, and which codec a type uses.

// A ByteView is an immutable sequence of bytes. It is as cheap to pass as a string, comparable with
// ==, and its zero value is empty. A cache of ByteViews does not copy values.
type ByteView struct{ s string }

// View returns a ByteView of b. A []byte is copied, a string is not.
func View[B ~string | ~[]byte](b B) ByteView { return ByteView{string(b)} }

// Len returns the number of bytes.
func (v ByteView) Len() int { return len(v.s) }

// String returns the bytes as a string, without a copy.
func (v ByteView) String() string { return v.s }

// AppendTo appends the bytes to dst and returns the extended slice.
func (v ByteView) AppendTo(dst []byte) []byte { return append(dst, v.s...) }

// Reader returns a reader of the bytes, without a copy.
func (v ByteView) Reader() *strings.Reader { return strings.NewReader(v.s) }

// WriteTo writes the bytes to w; it implements [io.WriterTo].
func (v ByteView) WriteTo(w io.Writer) (int64, error) {
	n, err := io.WriteString(w, v.s)
	if n < len(v.s) && err == nil {
		err = io.ErrShortWrite
	}
	return int64(n), err
}

// A Codec converts values to bytes and back. Its functions have the signatures of encoding/json and
// of most similar packages, so that theirs fit:
//
//	peercache.Codec{Marshal: msgpack.Marshal, Unmarshal: msgpack.Unmarshal}
//
// Both functions are called concurrently. All nodes must use the same codec: if the encoding or the
// type of the values changes, give the cache a new name ("users.v2").
type Codec struct {
	// Marshal returns the encoding of v, which is a V. The cache copies it.
	Marshal func(v any) ([]byte, error)

	// Unmarshal stores the value in v, which is a *V. It must neither keep nor change data.
	Unmarshal func(data []byte, v any) error
}

var (
	// JSON encodes values with encoding/json. It is the default for all types except []byte,
	// string, ByteView and protocol buffer messages.
	JSON = Codec{Marshal: json.Marshal, Unmarshal: json.Unmarshal}

	// Proto encodes protocol buffer messages, of both generations of generated code. It is the
	// default for a V that is a pointer to such a message.
	Proto = Codec{Marshal: marshalProto, Unmarshal: unmarshalProto}
)

func marshalProto(v any) ([]byte, error) {
	m, ok := v.(protoadapt.MessageV1)
	if !ok {
		m2, ok := v.(protoadapt.MessageV2)
		if !ok {
			return nil, fmt.Errorf("peercache: Proto cannot encode a %T: it is not a protocol buffer message", v)
		}
		m = protoadapt.MessageV1Of(m2)
	}
	return proto.Marshal(m)
}

// unmarshalProto decodes into a message, or into a pointer to a message pointer, which it sets: a V
// is such a pointer.
func unmarshalProto(data []byte, v any) error {
	switch m := v.(type) {
	case protoadapt.MessageV1:
		return proto.Unmarshal(data, m)
	case protoadapt.MessageV2:
		return proto.Unmarshal(data, protoadapt.MessageV1Of(m))
	}
	p := reflect.ValueOf(v)
	if p.Kind() != reflect.Pointer || p.IsNil() || p.Elem().Kind() != reflect.Pointer || !isProto(p.Elem().Interface()) {
		return fmt.Errorf("peercache: Proto cannot decode into a %T: it does not point to a protocol buffer message", v)
	}
	m := reflect.New(p.Elem().Type().Elem())
	if err := unmarshalProto(data, m.Interface()); err != nil {
		return err
	}
	p.Elem().Set(m)
	return nil
}

func isProto(v any) bool {
	switch v.(type) {
	case protoadapt.MessageV1, protoadapt.MessageV2:
		return true
	}
	return false
}

// A form converts values of type V to the bytes that are stored and sent, and back. Exactly one of
// view and decode is set.
type form[V any] struct {
	encode func(v V) (string, error)
	view   func(bytes string) V // V is bytes itself: there is nothing to decode, or to store beside the bytes
	decode func(bytes string) (V, error)

	// fingerprint is equal in processes that can decode each other's values (package fingerprint).
	fingerprint uint64
}

// formOf returns the form for a codec, or for the default of V if the codec is zero. The error says
// what the default would lose of V.
func formOf[V any](c Codec) (form[V], error) {
	f := form[V]{fingerprint: fingerprint.Codec}
	marshal := func(v V) ([]byte, error) { return c.Marshal(v) }
	if c.Marshal == nil {
		switch f := any(&f).(type) {
		case *form[ByteView]:
			f.encode = func(v ByteView) (string, error) { return v.s, nil }
			f.view = func(bytes string) ByteView { return ByteView{bytes} }
		case *form[string]:
			f.encode = func(v string) (string, error) { return v, nil }
			f.view = func(bytes string) string { return bytes }
		case *form[[]byte]:
			f.encode = func(v []byte) (string, error) { return string(v), nil }
			f.view = func(bytes string) []byte { return []byte(bytes) }
		}
		if f.view != nil {
			f.fingerprint = fingerprint.Bytes
			return f, nil
		}
		zero := any(*new(V))
		if isProto(zero) {
			c, f.fingerprint = Proto, fingerprint.Proto(zero)
		} else {
			c = JSON
			var err error
			if f.fingerprint, err = fingerprint.JSON(reflect.TypeFor[V]()); err != nil {
				return f, err
			}
			// A pointer to the value, because its marshaler may be a method of the pointer.
			marshal = func(v V) ([]byte, error) { return json.Marshal(&v) }
		}
	}
	f.encode = func(v V) (string, error) {
		b, err := marshal(v)
		if err != nil {
			return "", fmt.Errorf("peercache: cannot encode the value: %w", err)
		}
		return string(b), nil
	}
	f.decode = func(bytes string) (V, error) {
		var v V
		if err := c.Unmarshal([]byte(bytes), &v); err != nil {
			return v, fmt.Errorf("peercache: cannot decode the value: %w", err)
		}
		return v, nil
	}
	return f, nil
}

// packed returns the result of a loader, with the value as an item.
func (c *Cache[V]) packed(v V, ttl time.Duration, err error) loaded {
	if err != nil {
		return loaded{ttl: ttl, err: err}
	}
	it, err := c.pack(v)
	return loaded{item: it, ttl: ttl, err: err}
}

// pack returns an item with a value.
func (c *Cache[V]) pack(v V) (item, error) {
	bytes, err := c.form.encode(v)
	if err != nil {
		return item{}, err
	}
	if err := wire.CheckValue(len(bytes)); err != nil {
		return item{}, err
	}
	it := item{bytes: bytes, size: uint32(len(bytes))}
	switch {
	case c.form.view != nil:
	case c.engine.node == nil:
		it.bytes, it.decoded = "", madeOf(v)
	default:
		it.decoded = new(decoded)
	}
	return it, nil
}

// unpack returns the value of an item. The first reader of an item in this process decodes it for
// all.
func (c *Cache[V]) unpack(key string, it item) (V, error) {
	if c.form.view != nil {
		return c.form.view(it.bytes), nil
	}
	decoded, err := it.decoded.get(it.bytes, c.engine.decode)
	if err != nil {
		c.store.forgetDecoded(key, it.decoded) // the next Get may get a value that can be decoded
		var zero V
		return zero, err
	}
	if it.bytes != "" && !it.inflated && !it.noStore {
		c.store.inflate(key, it)
	}
	v, _ := decoded.(V) // only a nil of an interface type is not a V
	return v, nil
}

// A decoded is the Go value of an entry. It is decoded at most once and shared by all readers of
// the entry. It is nil for types that are bytes.
type decoded struct {
	once  sync.Once
	value any
	err   error
}

// get decodes bytes the first time. A panic becomes an error, because the codec is the user's code
// and the bytes may be a peer's: otherwise it would end a process that only reads. The codec runs
// under the Once, because a second reader of the entry has to wait for the same result anyway.
func (d *decoded) get(bytes string, decode func(string) (any, error)) (any, error) {
	d.once.Do(func() {
		defer func() {
			if v := recover(); v != nil {
				d.err = &PanicError{Value: v, Stack: debug.Stack()}
			}
		}()
		d.err = errGoexit // stays if decode ends the goroutine
		d.value, d.err = decode(bytes)
	})
	return d.value, d.err
}

// madeOf returns the decoded form of a value that is there already.
func madeOf(v any) *decoded {
	d := &decoded{value: v}
	d.once.Do(func() {})
	return d
}

// checkCodec panics if only one half of a codec is set.
func checkCodec(c Codec) {
	if (c.Marshal == nil) != (c.Unmarshal == nil) {
		panic(errors.New("peercache: Options.Codec needs both Marshal and Unmarshal"))
	}
}

// A cached entry in two forms: the item that code works with, and the record that is stored by the
// million.

// An item is one key's value and its state.
type item struct {
	bytes   string   // the encoded value; empty in a typed cache without a node
	decoded *decoded // the Go value; nil for types that are bytes
	expires int64    // by package clock
	size    uint32   // bytes of the encoded value
	ring    uint32   // version of the ring under which copied was decided

	copied   bool // a copy of another node's entry, or a value loaded because no owner could be asked
	notFound bool // the loader said that the key has no value
	noStore  bool // for the callers that wait, and not stored
	inflated bool // the decoded value exists beside bytes, and is charged

	// pauses is the number of pauses that the fence had found when the item's load began, or its Set.
	// It is 0 for an item from a peer, which the fence keeps out while it is up.
	pauses uint16
	owed   uint8 // how many owners a stand-in has to send it to, before it becomes a copy

	// spare is how long a copy is kept after it expires, in case the key's owner dies: see rescue. It is not
	// served meanwhile.
	spare int64

	// Of an item that may be reloaded before it expires: see store.reloadEarly.
	ahead  uint32 // how long before, in units of retryUnit; 0 if it may not, and once the reload has begun
	wanted bool   // it was requested within that time

	// Of a stale item.
	failures uint8  // loads in a row that failed to replace it
	retry    uint32 // after a failure, when the next load may start: see retryTick
}

// failureOf returns an item that remembers the error of a load. It is stored, charged and invalidated like any
// other, but never served: only a load of its key finds it.
func failureOf(err error, size uint32, expires int64, pauses uint16) item {
	return item{decoded: &decoded{err: err}, notFound: true, size: size, expires: expires, pauses: pauses}
}

func (it *item) isFailure() bool { return it.notFound && it.decoded != nil }

// asCopy turns an item into a copy that expires at a given time or earlier.
func (it *item) asCopy(until int64) {
	it.copied, it.ahead = true, 0
	end := it.expires + it.spare
	it.expires = min(it.expires, until)
	it.spare = end - it.expires
}

// reloadAt returns the time from which requests make the owner load the item again.
func (it *item) reloadAt() int64 { return it.expires - int64(it.ahead)*int64(retryUnit) }

// A record is an item as the LRU stores it: half the size, and a single pointer for the garbage
// collector if the value is bytes. Its expiry follows from the time at which the LRU drops it.
//
// It has only four fields, because the compiler keeps larger structs in memory instead of registers.
// With a field for each number, a hit took a quarter longer.
type record struct {
	data     *byte
	decoded  *decoded
	sizeRing uint64 // item.size, and item.ring in the upper half
	rest     uint64 // retry, and from the bits below on: flags, item.failures and item.pauses
}

const (
	flagsShift    = 32
	failuresShift = 40
	pausesShift   = 48
)

type recordFlags uint8

const (
	copiedRecord recordFlags = 1 << iota
	notFoundRecord
	inflatedRecord
	bareRecord // the value has size bytes, which are not stored
	wantedRecord

	owedShift = 5 // the remaining bits are item.owed
)

func (rec record) size() uint32              { return uint32(rec.sizeRing) }
func (rec record) ring() uint32              { return uint32(rec.sizeRing >> 32) }
func (rec record) retry() uint32             { return uint32(rec.rest) }
func (rec record) flags() recordFlags        { return recordFlags(rec.rest >> flagsShift) }
func (rec record) has(flag recordFlags) bool { return rec.flags()&flag != 0 }

// lead returns how much earlier than others a record needs a closer look. A copy has item.spare in the
// place of retry, and an item without failures item.ahead. After a failure the result means nothing, but
// a closer look does no harm.
func (rec record) lead() int64 { return int64(rec.retry()) * int64(retryUnit) }

func (s *store) recordOf(it item) record {
	retry, flags := it.retry, recordFlags(it.owed)<<owedShift
	if it.failures == 0 {
		retry = it.ahead
	}
	if it.wanted {
		flags |= wantedRecord
	}
	if it.copied {
		flags |= copiedRecord
		retry = s.spareTicks(it)
	}
	if it.notFound {
		flags |= notFoundRecord
	}
	if it.inflated {
		flags |= inflatedRecord
	}
	if len(it.bytes) != int(it.size) {
		flags |= bareRecord
	}
	return record{
		data: unsafe.StringData(it.bytes), decoded: it.decoded,
		sizeRing: uint64(it.size) | uint64(it.ring)<<32,
		rest:     uint64(retry) | uint64(flags)<<flagsShift | uint64(it.failures)<<failuresShift | uint64(it.pauses)<<pausesShift,
	}
}

// bytes returns the encoded value, as recordOf was given it.
func (rec record) bytes() string {
	if rec.has(bareRecord) {
		return ""
	}
	return unsafe.String(rec.data, int(rec.size()))
}

// itemOf returns the item of a record that the LRU drops at a given time.
func (s *store) itemOf(rec record, expires int64) item {
	it := item{
		bytes: rec.bytes(), decoded: rec.decoded, expires: expires, size: rec.size(), ring: rec.ring(),
		retry: rec.retry(), failures: uint8(rec.rest >> failuresShift), pauses: uint16(rec.rest >> pausesShift),
		owed:     uint8(rec.flags() >> owedShift),
		copied:   rec.has(copiedRecord),
		notFound: rec.has(notFoundRecord),
		inflated: rec.has(inflatedRecord),
		wanted:   rec.has(wantedRecord),
	}
	switch {
	case it.copied:
		it.spare, it.retry = rec.lead(), 0
		it.expires -= it.spare
	case it.failures == 0:
		it.ahead, it.retry = it.retry, 0
	}
	if it.canBeStale() {
		it.expires -= int64(s.staleFor)
	}
	return it
}

// spareTicks returns how long the LRU keeps a copy after its expiry, in units of retryUnit. A cache that
// keeps no copies needs no spare ones.
func (s *store) spareTicks(it item) uint32 {
	if !it.copied || s.copyTTL == 0 {
		return 0
	}
	return uint32(min(it.spare/int64(retryUnit), math.MaxUint32))
}

// canBeStale reports whether the item may be served after its expiry, if its cache has a StaleFor.
func (it *item) canBeStale() bool { return !it.copied && !it.notFound }

// terms returns the terms for the LRU, which keeps an item as long as it may be served, and evicts
// copies first.
func (s *store) terms(it item) lru.Terms {
	t := lru.Terms{Size: it.charge(), Expires: clock.After(it.expires, time.Duration(s.spareTicks(it))*retryUnit), Minor: it.copied}
	if it.canBeStale() {
		t.Expires += int64(s.staleFor)
	}
	return t
}

// charge returns how much an item counts against MaxBytes, beside its key and lru.Overhead. A
// decoded value is assumed to be as large as its encoding.
func (it *item) charge() int64 {
	n := int64(unsafe.Sizeof(record{})) + int64(it.size)
	if it.decoded != nil {
		n += int64(unsafe.Sizeof(*it.decoded))
	}
	if it.inflated {
		n += int64(it.size)
	}
	return n
}
