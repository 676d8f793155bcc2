package peercache

import (
	"context"
	"errors"
	"fmt"

	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// errorForms implements [engine.Errors]: it makes the public errors for the engine, and says how the error of a load
// travels to a peer.
type errorForms struct{}

func (errorForms) Peer(url, key string, err error) error {
	return &PeerError{Peer: url, Key: key, Err: err}
}

func (errorForms) Panic(value any, stack []byte) error {
	return &PanicError{Value: value, Stack: stack}
}

func (errorForms) Encode(err error, a *transport.Answer) {
	if panicked, ok := errors.AsType[*PanicError](err); ok {
		a.Status, a.Text = wire.Status_PANICKED, fmt.Sprint(panicked.Value) // any value may be passed to panic
		return
	}
	a.Text = fmt.Sprint(err) // not err.Error(), which panics if err holds a nil pointer
	switch {
	case err == ErrClosed: //nolint:errorlint // itself: the engine wraps that of a loader
		a.Status = wire.Status_CLOSED
	case errors.Is(err, ErrNotFound):
		a.Status = wire.Status_NOT_FOUND
	case errors.Is(err, ErrOverloaded):
		a.Status = wire.Status_OVERLOADED
	case errors.Is(err, context.DeadlineExceeded):
		a.Status = wire.Status_TIMED_OUT
	default:
		a.Status = wire.Status_LOAD_FAILED
	}
}

func (errorForms) Decode(a *transport.Answer) error {
	switch a.Status {
	case wire.Status_NOT_FOUND:
		return &remoteError{a.Text, ErrNotFound}
	case wire.Status_OVERLOADED, wire.Status_BUSY:
		return &remoteError{a.Text, ErrOverloaded}
	case wire.Status_LOAD_FAILED:
		return errors.New(a.Text)
	case wire.Status_PANICKED:
		return &PanicError{Value: a.Text}
	case wire.Status_TIMED_OUT:
		return &remoteError{a.Text, context.DeadlineExceeded}
	default:
		return nil
	}
}

// A remoteError is a loader's error that came from a peer: its text there, and the sentinel that
// its status stands for.
type remoteError struct {
	text string
	is   error
}

func (e *remoteError) Error() string { return e.text }
func (e *remoteError) Unwrap() error { return e.is }
