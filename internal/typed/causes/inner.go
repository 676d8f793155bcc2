package causes

import (
	"bytes"
	"fmt"

	"github.com/peercache/peercache/internal/wire"
)

// An error in a field of a listed error. The methods of the outer error look at that field without errors.Is or
// errors.As: (*url.Error).Timeout asserts an interface, and os.IsNotExist compares with ==.

// Among the standard names of a description, these say that a method of the error returns true. Releases up to
// v0.2.0 ignore them.
const (
	timeoutName   = "Timeout()"
	temporaryName = "Temporary()"
)

func answersOf(err error) (names []string) {
	if e, ok := err.(interface{ Timeout() bool }); ok && e.Timeout() {
		names = append(names, timeoutName)
	}
	if e, ok := err.(interface{ Temporary() bool }); ok && e.Temporary() {
		names = append(names, temporaryName)
	}
	return names
}

// answers are the results of these methods.
type answers struct{ timeout, temporary bool }

func (a *answers) add(name string) {
	a.timeout = a.timeout || name == timeoutName
	a.temporary = a.temporary || name == temporaryName
}

// inner returns the error in a field of one of e's causes. That is a listed or standard error itself, if its
// description is the same, and otherwise a remote.
func (e *remote) inner(field *wire.CauseField) error {
	description := field.GetValue()
	inner := &remote{list: e.list, description: wire.String(description), depth: e.depth + 1, marks: clipMarks(field.GetMarks())}
	text := inner.Error()
	for _, cause := range inner.causes {
		if fmt.Sprint(cause) == text && bytes.Equal(e.list.describe(cause, inner.depth), description) {
			return cause
		}
	}
	if inner.answer != (answers{}) {
		return netError{inner}
	}
	return inner
}

// A netError is a remote with the methods of net.Error. Other remotes lack them, so that errors.As finds no net.Error
// where the loader's error had none.
type netError struct{ *remote }

func (e netError) Timeout() bool   { return e.answer.timeout }
func (e netError) Temporary() bool { return e.answer.temporary }
