package errorcodec

import (
	"errors"
	"slices"

	"github.com/peercache/peercache/internal/store"
)

// How the errors of Options.NotFound pass through a cache. The engine, the store and the protocol know only ErrNotFound. So
// a loader's error is wrapped in a notFoundError on its way in, and each process takes the declared error out again for its
// own callers. In between it is like any error that wraps ErrNotFound: it is remembered, sent to peers and handed off.

// A notFoundError adds ErrNotFound to an error that matches Options.NotFound.
type notFoundError struct{ err error }

func (e *notFoundError) Error() string   { return e.err.Error() }
func (e *notFoundError) Unwrap() []error { return []error{e.err, store.ErrNotFound} }

// FromLoader returns the error of a loader as the engine takes it.
func (c *Codec) FromLoader(err error) error {
	if c.declaredIn(err) == nil {
		return err
	}
	return &notFoundError{c.ForCaller(err)}
}

// ForCaller returns an error of the engine as the caller gets it: the declared error itself, unless that would lose an
// error of Options.Errors.
//
// That also holds for the failed load of a peer that does not have the option yet, if the peer can name the error.
func (c *Codec) ForCaller(err error) error {
	if declared := c.declaredIn(err); declared != nil && !c.list.HasMoreThan(err, declared) {
		return declared
	}
	return err
}

// WithoutNotFound returns the errors of a GetMany without those that only say that a key has no value. The engine leaves
// such keys out itself, except if a peer without the option has reported a failed load.
func (c *Codec) WithoutNotFound(errs []error) []error {
	return slices.DeleteFunc(errs, func(err error) bool { return c.declaredIn(err) != nil && !c.list.Has(err) })
}

// declaredIn returns the error of Options.NotFound that err is or wraps, or nil. A panic is a failure, whatever its value is.
func (c *Codec) declaredIn(err error) error {
	declared := c.list.NotFound(err)
	if declared == nil {
		return nil
	}
	if _, panicked := c.public.FindPanic(err); panicked != nil {
		return nil //nolint:nilerr // the result is the declared error, and no failure
	}
	return declared
}

// MeansNotFound reports whether a loader's error says that a key has no value.
func (c *Codec) MeansNotFound(err error) bool {
	return errors.Is(err, store.ErrNotFound) || c.declaredIn(err) != nil
}

// SaysNotFound reports whether err itself says that a key has no value, whatever the errors say that it wraps.
func (c *Codec) SaysNotFound(err error) bool {
	own, ok := err.(interface{ Is(error) bool })
	return ok && own.Is(store.ErrNotFound) || c.list.IsNotFound(err)
}

// AsFailure returns a form of err that does not mean "not found", although some of the errors that it wraps do.
func (c *Codec) AsFailure(err error) error { return &mixedError{c.list.WithoutNotFound(err)} }

// Retell returns an error with another text, in which errors.Is and errors.As find all of cause but ErrNotFound.
func Retell(cause error, text string) error { return &retoldError{mixedError{cause}, text} }

// A mixedError is an error in which errors.Is and errors.As find everything but ErrNotFound.
type mixedError struct{ err error }

func (e *mixedError) Error() string { return e.err.Error() }
func (e *mixedError) Is(target error) bool {
	return target != store.ErrNotFound && errors.Is(e.err, target)
}
func (e *mixedError) As(target any) bool { return errors.As(e.err, target) }

// Marks stands in for Unwrap in package causes.
func (e *mixedError) Marks(of func(error) []uint64) []uint64 { return of(e.err) }

// A retoldError is a mixedError with another text.
type retoldError struct {
	mixedError
	text string
}

func (e *retoldError) Error() string { return e.text }
