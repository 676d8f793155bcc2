// Package keytext turns typed keys into the texts by which caches know them, and back.
//
// The text of a key is its fields in order, joined by "/". Within a field, "/" is written %2F and "%" is written %25.
// People, SQL triggers and scripts can write such a text, and the keys with equal leading fields share a prefix.
//
// A nested struct or an array counts as its fields or elements, but an array of bytes is one field, in hexadecimal.
// Texts are in the memory of running clusters and in the triggers of databases, so that of a key never changes.
package keytext

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"unsafe"

	"github.com/zeebo/xxh3"
)

// emptyText stands for the text "", which no cache takes as a key. No other key has it, because it is no valid escape.
const emptyText = "%"

var (
	errEscape    = errors.New(`"%" begins neither %2F nor %25`)
	errSpelling  = errors.New("no key is spelled that way")
	errAmbiguous = errors.New("its text is that of another key: UnmarshalText must undo MarshalText, so that == holds, which pointers in a key prevent")
)

// A Format is the spelling of the keys of type K. It is safe for concurrent use.
type Format[K comparable] struct {
	fields    []field
	marshaled bool // some field is spelled by the user's code
	texts     sync.Pool
}

// formats has a *Format[K] for each reflect.Type of a K for which Of was called.
var formats sync.Map

// Of is like [New], but makes the format of each type only once.
func Of[K comparable]() (*Format[K], error) {
	if known, ok := formats.Load(reflect.TypeFor[K]()); ok {
		return known.(*Format[K]), nil
	}
	f, err := New[K]()
	if err == nil {
		formats.Store(reflect.TypeFor[K](), f)
	}
	return f, err
}

// New returns the format of K. The error names the first part of K that cannot be spelled.
func New[K comparable]() (*Format[K], error) {
	fields, err := fieldsOf(reflect.TypeFor[K]())
	if err != nil {
		return nil, err
	}
	f := &Format[K]{fields: fields}
	for _, field := range fields {
		f.marshaled = f.marshaled || field.kind == marshaled
	}
	return f, nil
}

// Fingerprint returns a number that is equal in processes that read each other's texts as the same keys.
func (f *Format[K]) Fingerprint() uint64 {
	var b strings.Builder
	for _, field := range f.fields {
		fmt.Fprintf(&b, "%s %s;", field.name, field.describe())
	}
	return xxh3.HashString(b.String())
}

// Borrow returns the text of a key without allocating it. The caller must release it, also after an error.
func (f *Format[K]) Borrow(key K) (*Text[K], error) {
	t := f.take()
	t.key = key
	return t, t.spell()
}

// Text returns the text of a key.
func (f *Format[K]) Text(key K) (string, error) {
	t, err := f.Borrow(key)
	defer t.Release()
	if err == nil {
		err = t.Check()
	}
	if err != nil {
		return "", err
	}
	return string(t.buf), nil
}

// usualText is the room that Texts first makes for each key (arbitrary: most numbers and short names fit).
const usualText = 16

// Texts is Text for many keys, and allocates a few times for all of them. The texts are parts of larger strings, so copy a text to
// keep it. ok is false if some key may have no text: [Format.Text] then tells which, and why.
func (f *Format[K]) Texts(keys []K) (texts []string, ok bool) {
	t, parsed := f.take(), f.take()
	defer t.Release()
	defer parsed.Release()
	texts = make([]string, len(keys))
	var all strings.Builder // which never changes the bytes that it has
	all.Grow(usualText * len(keys))
	for i, key := range keys {
		t.key = key
		if t.spell() != nil {
			return nil, false
		}
		start := all.Len()
		all.Grow(len(t.buf)) // doubles the room, where Write would add a quarter
		all.Write(t.buf)
		texts[i] = all.String()[start:]
		if f.marshaled && !parsed.readsAs(texts[i], key) {
			return nil, false
		}
	}
	return texts, true
}

// Prefix returns the text with which the keys begin whose first n fields are those of key. It returns "" if one of these
// fields has no text of its own, or if they are none or all. It calls no marshaler of the other fields, which callers
// leave zero: not every type has a text for that.
func (f *Format[K]) Prefix(key K, n int) string {
	if n < 1 || n >= len(f.fields) {
		return ""
	}
	t := f.take()
	defer t.Release()
	t.key = key
	var prefix []byte
	for i, field := range f.fields[:n] {
		part, err := field.appendText(nil, t.values[i])
		parsed := reflect.New(field.t).Elem()
		if err != nil || field.parse(string(part), parsed, nil) != nil || !parsed.Equal(t.values[i]) {
			return ""
		}
		prefix = append(append(prefix, part...), '/')
	}
	return string(prefix)
}

// Parse returns the key that has a text. It refuses other spellings, such as 007 for 7: a Remove of the key would
// miss their entries.
func (f *Format[K]) Parse(text string) (key K, err error) {
	t := f.take()
	defer t.Release()
	if err := t.parse(text, nil); err != nil {
		return key, err
	}
	if err := t.spell(); err != nil {
		return key, err
	}
	if string(t.buf) != text {
		return key, errSpelling
	}
	return t.key, nil
}

// take returns a Text with the zero key.
func (f *Format[K]) take() *Text[K] {
	if t, ok := f.texts.Get().(*Text[K]); ok {
		return t
	}
	t := &Text[K]{format: f}
	for _, field := range f.fields {
		// By its address, so that unexported fields can be set too.
		t.values = append(t.values, reflect.NewAt(field.t, unsafe.Add(unsafe.Pointer(&t.key), field.offset)).Elem())
	}
	return t
}

// A Text is a key with its text, in memory that is used again. Reflection on the caller's own key would move that to
// the heap.
type Text[K comparable] struct {
	format *Format[K]
	key    K
	values []reflect.Value // the fields of key
	buf    []byte
}

// String returns a copy of the text.
func (t *Text[K]) String() string { return string(t.buf) }

// Lend returns the text without a copy. Package unsafe forbids changing bytes while a string of them exists, and they
// change after Release. So pass the result only to a function that neither keeps it nor gives it to another goroutine.
func (t *Text[K]) Lend() string { return unsafe.String(unsafe.SliceData(t.buf), len(t.buf)) }

// Check returns an error if the text stands for another key. Only a marshaler of the user's can cause that.
func (t *Text[K]) Check() error {
	if !t.format.marshaled {
		return nil
	}
	key, err := t.format.Parse(string(t.buf))
	if err == nil && key != t.key {
		return errAmbiguous
	}
	return err
}

// Release gives the memory back.
func (t *Text[K]) Release() {
	var zero K
	t.key = zero
	t.format.texts.Put(t)
}

func (t *Text[K]) spell() (err error) {
	t.buf = t.buf[:0]
	for i, field := range t.format.fields {
		if i > 0 {
			t.buf = append(t.buf, '/')
		}
		if t.buf, err = field.appendText(t.buf, t.values[i]); err != nil {
			return field.wrap(err)
		}
	}
	if len(t.buf) == 0 {
		t.buf = append(t.buf, emptyText...)
	}
	return nil
}

// readsAs reports whether a text is parsed as key. It overwrites t, and allocates only what the unmarshalers allocate.
func (t *Text[K]) readsAs(text string, key K) bool {
	var zero K
	t.key = zero
	t.buf = slices.Grow(t.buf[:0], len(text))
	return t.parse(text, t.buf) == nil && t.key == key
}

// parse sets t.key, which is zero. room is as in [field.parse].
func (t *Text[K]) parse(text string, room []byte) error {
	if text == emptyText {
		text = ""
	}
	fields := t.format.fields
	if n := strings.Count(text, "/") + 1; n != len(fields) {
		return fmt.Errorf(`it has %d parts between "/", and a key has %d`, n, len(fields))
	}
	for i, field := range fields {
		var part string
		part, text, _ = strings.Cut(text, "/")
		if err := field.parse(part, t.values[i], room); err != nil {
			return field.wrap(err)
		}
	}
	return nil
}
