package causes

import (
	"errors"
	"reflect"
	"slices"
)

// The errors that the user has declared to mean "not found". They are described like all listed errors, so processes that
// do not declare them, and those of releases up to v0.2.0, can read their descriptions.

// DeclareNotFound adds errors that mean "not found", each a sentinel or a [*Type]. Call it before the list is used.
func (l *List) DeclareNotFound(errs []error) error {
	l.notFound = errs
	return l.add(errs)
}

// NotFound returns the declared error that err is or wraps, or nil. If one such error wraps another, as pgx.ErrNoRows wraps
// sql.ErrNoRows, it returns the outer one. Otherwise the first one wins. It calls the user's code.
func (l *List) NotFound(err error) (found error) {
	for _, element := range l.notFound {
		if other := match(err, element); other != nil && (found == nil || errors.Is(other, found)) {
			found = other
		}
	}
	return found
}

// IsNotFound reports whether err is a declared error, or says by its method Is that it is one. It does not unwrap err.
func (l *List) IsNotFound(err error) bool {
	own, hasIs := err.(interface{ Is(error) bool })
	return isAmong(err, l.notFound) || hasIs && slices.ContainsFunc(l.notFound, func(element error) bool {
		_, isType := element.(*Type) //nolint:errorlint // itself
		return !isType && own.Is(element)
	})
}

// notFoundWithText returns the declared sentinel with a text, or nil. v0.0.1 describes no errors, so the text is all
// that its processes tell of a failed load.
func (l *List) notFoundWithText(text string) error {
	if sentinel := l.sentinels[text]; sentinel != nil && l.IsNotFound(sentinel) {
		return sentinel
	}
	return nil
}

// HasMoreThan reports whether err wraps a listed error that part, which is one of its causes, does not wrap.
func (l *List) HasMoreThan(err, part error) bool {
	return slices.ContainsFunc(l.listed, func(element error) bool { return match(err, element) != nil && match(part, element) == nil })
}

// WithoutNotFound returns an error in which errors.Is and errors.As find all that they find in err, but no declared error.
func (l *List) WithoutNotFound(err error) error { return &failureError{err, l} }

type failureError struct {
	err  error
	list *List
}

func (e *failureError) Error() string { return e.err.Error() }

func (e *failureError) Is(target error) bool {
	return e.list.NotFound(target) == nil && errors.Is(e.err, target)
}

func (e *failureError) As(target any) bool {
	isDeclared := slices.ContainsFunc(e.list.notFound, func(element error) bool {
		t, ok := element.(*Type) //nolint:errorlint // itself
		return ok && t.t == reflect.TypeOf(target).Elem()
	})
	return !isDeclared && errors.As(e.err, target)
}

// Marks implements [opaque].
func (e *failureError) Marks(func(error) []uint64) []uint64 {
	return marksExcept(e.err, func(part error) bool { return e.list.NotFound(part) != nil })
}

// isAmong reports whether one of the elements of a list stands for err itself.
func isAmong(err error, elements []error) bool {
	return slices.ContainsFunc(elements, func(element error) bool {
		if t, ok := element.(*Type); ok { //nolint:errorlint // itself
			return reflect.TypeOf(err) == t.t
		}
		return reflect.TypeOf(element).Comparable() && err == element //nolint:errorlint // itself
	})
}

// match returns the error in the tree of err for which an element of a list stands, or nil.
func match(err, element error) (found error) {
	if t, ok := element.(*Type); ok { //nolint:errorlint // itself
		if target := reflect.New(t.t); errors.As(err, target.Interface()) {
			found, _ = reflect.TypeAssert[error](target.Elem())
		}
		return found
	}
	if errors.Is(err, element) {
		return element
	}
	return nil
}
