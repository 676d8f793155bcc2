// Package causes lets the errors of loaders keep their identity on the way to other processes.
//
// The process that has an error describes it: its text, and which errors of a [List] it wraps (wire.Cause). The
// process that gets the description makes an error of it, in which errors.Is and errors.As find its own such errors.
// errors.Is finds all other errors by their marks: see marks.go.
package causes

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"sync"

	"google.golang.org/protobuf/proto"

	"github.com/peercache/peercache/internal/wire"
)

const (
	// MaxBytes bounds a description. It travels with small answers (arbitrary).
	MaxBytes = 32 << 10

	// maxDepth bounds how deep errors in the fields of errors travel: they may form a cycle (arbitrary).
	maxDepth = 3
)

// standard are the errors that travel without being listed. They go by name, because an error of the user's may have
// the same text.
var standard = map[string]error{
	"context.Canceled":         context.Canceled,
	"context.DeadlineExceeded": context.DeadlineExceeded,
	"errors.ErrUnsupported":    errors.ErrUnsupported,
	"fs.ErrNotExist":           fs.ErrNotExist,
	"fs.ErrPermission":         fs.ErrPermission,
	"sql.ErrNoRows":            sql.ErrNoRows,
}

// A List has the errors that keep their identity in one cache. It is safe for concurrent use.
type List struct {
	standard  map[string]error // by name
	sentinels map[string]error // by text
	types     map[string]*Type // by name
	listed    []error          // the sentinels and types that New was given
	notFound  []error          // those that DeclareNotFound was given
	lost      func(typeName string, err error)
}

// New returns the list of the user's errors, each a sentinel or a [*Type]. own has the library's errors by name. lost is
// told of an error that travels without its type.
func New(listed []error, own map[string]error, lost func(typeName string, err error)) (*List, error) {
	l := &List{standard: maps.Clone(standard), sentinels: make(map[string]error), types: make(map[string]*Type), listed: listed, lost: lost}
	maps.Copy(l.standard, own)
	if err := l.add(listed); err != nil {
		return nil, err
	}
	return l, nil
}

// add lets errors keep their identity.
func (l *List) add(errs []error) error {
	for i, err := range errs {
		if err == nil {
			return fmt.Errorf("element %d is nil", i)
		}
		if t, ok := err.(*Type); ok { //nolint:errorlint // itself
			if other := l.types[t.name]; other != nil && other.t != t.t {
				return fmt.Errorf("two types are named %s, and other processes know a type by its name: rename one", t.name)
			}
			l.types[t.name] = t
			continue
		}
		text := err.Error()
		if other := l.sentinels[text]; other != nil && (!errors.Is(err, other) || !errors.Is(other, err)) {
			return fmt.Errorf("two errors have the text %q, and other processes know an error by its text: change one", text)
		}
		l.sentinels[text] = err
	}
	return nil
}

// Has reports whether err wraps one of the errors that New was given.
func (l *List) Has(err error) bool {
	return slices.ContainsFunc(l.listed, func(element error) bool { return match(err, element) != nil })
}

// Describe returns the description of an error. It calls the user's code.
func (l *List) Describe(err error) string {
	return wire.String(l.describe(err, 0))
}

func (l *List) describe(err error, depth int) []byte {
	c := &wire.Cause{Text: []byte(clip(fmt.Sprint(err)))} // not err.Error(), which panics if err holds a nil pointer
	for name, sentinel := range l.standard {
		if errors.Is(err, sentinel) {
			c.Standard = append(c.Standard, name)
		}
	}
	for text, sentinel := range l.sentinels {
		if errors.Is(err, sentinel) {
			c.Sentinels = append(c.Sentinels, []byte(text))
		}
	}
	if depth > 0 {
		c.Standard = append(c.Standard, answersOf(err)...)
	}
	slices.Sort(c.Standard) // so that equal errors have equal entries
	slices.SortFunc(c.Sentinels, slices.Compare)
	for _, name := range slices.Sorted(maps.Keys(l.types)) {
		v := l.types[name].find(err)
		if !v.IsValid() || depth == maxDepth {
			continue
		}
		typed, err := l.types[name].encode(v, func(inner error) []byte { return l.describe(inner, depth+1) }, depth == 0)
		if err == nil && proto.Size(c)+proto.Size(typed) > MaxBytes {
			err = fmt.Errorf("its fields have more than %d bytes", MaxBytes)
		}
		if err != nil {
			l.lost(name, err)
			continue
		}
		c.Types = append(c.Types, typed)
	}
	if depth == 0 {
		c.Marks = marksOf(err)
	}
	data, _ := proto.Marshal(c) // which fails only for strings that are not UTF-8
	return data
}

// Error returns the error that a description stands for. is, which may be nil, is what the error wraps in any case.
// text applies if the description has none. Error calls no code of the user's: the result does, when it is first used.
func (l *List) Error(description, text string, is error) error {
	return &remote{list: l, description: description, text: text, is: is}
}

// A remote is an error of another process.
type remote struct {
	list        *List
	description string
	is          error
	depth       int

	once   sync.Once // guards the fields below
	text   string
	causes []error
	marks  []uint64
	answer answers
}

func (e *remote) Error() string {
	e.once.Do(e.decode)
	return e.text
}

func (e *remote) Unwrap() error { return e.is }

// Is does not look for standard errors within the user's: the other process has named those that apply.
func (e *remote) Is(target error) bool {
	e.once.Do(e.decode)
	for _, known := range e.list.standard {
		if known == target {
			return slices.Contains(e.causes, known)
		}
	}
	if slices.ContainsFunc(e.causes, func(cause error) bool { return errors.Is(cause, target) }) {
		return true
	}
	if isAmong(target, e.list.listed) || isAmong(target, e.list.notFound) {
		return false
	}
	mark, ok := markOf(target)
	return ok && slices.Contains(e.marks, mark)
}

// Marks implements [opaque], so that the marks reach a third process.
func (e *remote) Marks(func(error) []uint64) []uint64 {
	e.once.Do(e.decode)
	return e.marks
}

func (e *remote) As(target any) bool {
	e.once.Do(e.decode)
	return slices.ContainsFunc(e.causes, func(cause error) bool { return errors.As(cause, target) })
}

// decode leaves out what this process does not know, or cannot read.
func (e *remote) decode() {
	if e.description == "" && e.is == nil {
		e.add(e.list.notFoundWithText(e.text))
	}
	c := new(wire.Cause)
	if e.description == "" || len(e.description) > 2*MaxBytes || proto.Unmarshal(wire.Bytes(e.description), c) != nil {
		return
	}
	e.text = clip(string(c.GetText()))
	if e.depth == 0 {
		e.marks = clipMarks(c.GetMarks())
	}
	for _, typed := range c.GetTypes() { // first: errors.As must not find a sentinel of the same type instead
		if t := e.list.types[typed.GetName()]; t != nil && e.depth < maxDepth {
			e.add(t.decode(typed, e.inner))
		}
	}
	for _, text := range c.GetSentinels() {
		e.add(e.list.sentinels[string(text)])
	}
	for _, name := range c.GetStandard() {
		e.add(e.list.standard[name])
		e.answer.add(name)
	}
}

func (e *remote) add(cause error) {
	if cause != nil {
		e.causes = append(e.causes, cause)
	}
}

func clip(text string) string { return text[:min(len(text), wire.MaxText)] }
