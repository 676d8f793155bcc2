package peercache

import (
	"errors"
	"slices"
)

// How the errors of Options.NotFound pass through a cache. The engine, the store and the protocol know only ErrNotFound. So
// a loader's error is wrapped in a notFoundError on its way in, and each process takes the declared error out again for its
// own callers. In between it is like any error that wraps ErrNotFound: it is remembered, sent to peers and handed off.

// A notFoundError adds ErrNotFound to an error that matches Options.NotFound.
type notFoundError struct{ err error }

func (e *notFoundError) Error() string   { return e.err.Error() }
func (e *notFoundError) Unwrap() []error { return []error{e.err, ErrNotFound} }

// fromLoader returns the error of a loader as the engine takes it.
func (f errorCodec) fromLoader(err error) error {
	if f.declaredIn(err) == nil {
		return err
	}
	return &notFoundError{f.forCaller(err)}
}

// forCaller returns an error of the engine as the caller gets it: the declared error itself, unless that would lose an
// error of Options.Errors.
//
// That also holds for the failed load of a peer that does not have the option yet, if the peer can name the error.
func (f errorCodec) forCaller(err error) error {
	if declared := f.declaredIn(err); declared != nil && !f.list.HasMoreThan(err, declared) {
		return declared
	}
	return err
}

// withoutNotFound returns the errors of a GetMany without those that only say that a key has no value. The engine leaves
// such keys out itself, except if a peer without the option has reported a failed load.
func (f errorCodec) withoutNotFound(errs []error) []error {
	return slices.DeleteFunc(errs, func(err error) bool { return f.declaredIn(err) != nil && !f.list.Has(err) })
}

// declaredIn returns the error of Options.NotFound that err is or wraps, or nil. A panic is a failure, whatever its value is.
func (f errorCodec) declaredIn(err error) error {
	declared := f.list.NotFound(err)
	if declared == nil {
		return nil
	}
	if _, panicked := errors.AsType[*PanicError](err); panicked {
		return nil
	}
	return declared
}

// meansNotFound reports whether a loader's error says that a key has no value.
func (f errorCodec) meansNotFound(err error) bool {
	return errors.Is(err, ErrNotFound) || f.declaredIn(err) != nil
}
