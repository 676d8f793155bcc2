package manyerrors

import (
	"errors"
	"reflect"
	"sync"
)

// Share returns a form of a large error, such as that of another cache's GetMany, that many keys can have. It remembers what
// errors.Is and errors.As have found. To search the error for each key would take quadratic time.
func Share(err error) error { return &sharedError{err: err, text: Clip(err.Error())} }

type sharedError struct {
	err   error
	text  string
	is    sync.Map // bool, by target
	found sync.Map // reflect.Value, by the type of the target; the zero Value if there is none

	once  sync.Once // guards marks
	marks []uint64
}

func (e *sharedError) Error() string { return e.text }

func (e *sharedError) Is(target error) bool {
	if !reflect.ValueOf(target).Comparable() {
		return errors.Is(e.err, target)
	}
	is, ok := e.is.Load(target)
	if !ok {
		is = errors.Is(e.err, target)
		e.is.Store(target, is)
	}
	return is == true
}

func (e *sharedError) As(target any) bool {
	t := reflect.TypeOf(target).Elem()
	known, ok := e.found.Load(t)
	found, _ := known.(reflect.Value)
	if !ok {
		if p := reflect.New(t); errors.As(e.err, p.Interface()) {
			found = p.Elem()
		}
		e.found.Store(t, found)
	}
	if found.IsValid() {
		reflect.ValueOf(target).Elem().Set(found)
	}
	return found.IsValid()
}

// Marks stands in for Unwrap in package causes.
func (e *sharedError) Marks(of func(error) []uint64) []uint64 {
	e.once.Do(func() { e.marks = of(e.err) })
	return e.marks
}
