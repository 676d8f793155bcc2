package peercache

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/wire"
)

var (
	// ErrNotFound says that a key has no value. Loaders return it, alone or wrapped. It travels
	// between nodes: errors.Is finds it on every one.
	ErrNotFound = errors.New("peercache: not found")

	// ErrOverloaded is returned when Options.MaxLoads is reached and the queue for loads is full or
	// slow, and when the key's owner has too many requests pending. A loader may return it too. It
	// travels between nodes, and no other node is asked instead, because the origin would get the
	// same load from there.
	ErrOverloaded = errors.New("peercache: overloaded")

	// ErrPartial is in the error of a Set, Remove, RemovePrefix or Clear that some peers have not
	// acknowledged in time. errors.As to [*PartialError] names them.
	ErrPartial = errors.New("peercache: some peers did not acknowledge")

	// ErrClosed is returned by a cache after Close.
	ErrClosed = errors.New("peercache: cache closed")
)

// A PeerError is a load that failed on another node: the loader ran there and returned Err, or the
// limit on loads rejected it, or it took too long. No other node was asked instead. [Cache.GetMany]
// uses it for every key that failed.
type PeerError struct {
	Peer string // URL of the node; in GetMany this node's own for a local failure, "" without a node
	Key  string
	Err  error
}

func (e *PeerError) Error() string {
	if e.Peer == "" {
		return fmt.Sprintf("peercache: key %s: %v", wire.Quote(e.Key), e.Err)
	}
	return fmt.Sprintf("peercache: key %s at %s: %v", wire.Quote(e.Key), e.Peer, e.Err)
}

// Unwrap returns Err.
func (e *PeerError) Unwrap() error { return e.Err }

// A PartialError names the peers that have not acknowledged a Set, Remove, RemovePrefix or Clear in time.
// Delivery to them continues until they acknowledge or leave, for ten minutes at most. Until then
// such a peer may serve its old value, and give it to others that ask: a copy for at most CopyTTL,
// its own entry or a replica until it expires, or for StaleFor longer. The process that called
// reads the keys from none of them.
type PartialError struct {
	Peers map[string]error // by URL, never empty, no error nil
}

func (e *PartialError) Error() string {
	reasons := make([]string, 0, len(e.Peers))
	for _, url := range slices.Sorted(maps.Keys(e.Peers)) {
		reasons = append(reasons, url+": "+e.Peers[url].Error())
	}
	return "peercache: not acknowledged by " + strings.Join(reasons, "; ")
}

// Unwrap returns ErrPartial and the errors of all peers.
func (e *PartialError) Unwrap() []error {
	errs := []error{ErrPartial}
	for _, url := range slices.Sorted(maps.Keys(e.Peers)) {
		errs = append(errs, e.Peers[url])
	}
	return errs
}

// partialError returns a *PartialError for the error of a call of Publish.
func partialError(err error) error {
	missing, ok := errors.AsType[*invalidation.UnacknowledgedError](err)
	if !ok {
		return err
	}
	for peer, err := range missing.Peers {
		if refused, ok := errors.AsType[*wire.RefusedError](err); ok && refused.Status == wire.Status_BUSY {
			_, missing.Peers[peer] = errorOf(refused.Status, refused.Text) // which is ErrOverloaded
		}
	}
	return &PartialError{Peers: missing.Peers}
}

// A PanicError is a loader that panicked or called runtime.Goexit. All callers that waited for the
// load get it, and the process continues. A Codec that panics while it decodes causes one too.
type PanicError struct {
	Value any    // what was passed to panic; its text if the loader ran on a peer
	Stack []byte // of the loader; nil if it ran on a peer, whose log has it
}

func (e *PanicError) Error() string { return fmt.Sprintf("peercache: loader panicked: %v", e.Value) }

// Unwrap returns Value if it is an error.
func (e *PanicError) Unwrap() error {
	err, _ := e.Value.(error)
	return err
}

// errGoexit is the Value of the PanicError of a loader that ended its goroutine.
var errGoexit = errors.New("runtime.Goexit called")

// batchError returns the error of a batch loader as that of each key without a value. It means "not found"
// only if all its leaves do: the loader may have joined the ErrNotFound of one key and the timeout of another.
func batchError(err error) error {
	if errors.Is(err, ErrNotFound) && !isOnlyNotFound(err) {
		return &mixedError{err}
	}
	return err
}

func isOnlyNotFound(err error) bool {
	if own, ok := err.(interface{ Is(error) bool }); ok && own.Is(ErrNotFound) {
		return true
	}
	switch err := err.(type) { //nolint:errorlint // it walks the tree itself
	case interface{ Unwrap() error }:
		return isOnlyNotFound(err.Unwrap())
	case interface{ Unwrap() []error }:
		parts := err.Unwrap()
		return len(parts) > 0 && !slices.ContainsFunc(parts, func(part error) bool { return !isOnlyNotFound(part) })
	}
	return err == ErrNotFound //nolint:errorlint // a leaf
}

// A mixedError is an error in which errors.Is and errors.As find everything but ErrNotFound.
type mixedError struct{ err error }

func (e *mixedError) Error() string        { return e.err.Error() }
func (e *mixedError) Is(target error) bool { return target != ErrNotFound && errors.Is(e.err, target) }
func (e *mixedError) As(target any) bool   { return errors.As(e.err, target) }

// A remoteError is a loader's error that came from a peer: its text there, and the sentinel that
// its status stands for.
type remoteError struct {
	text string
	is   error
}

func (e *remoteError) Error() string { return e.text }
func (e *remoteError) Unwrap() error { return e.is }

// statusOf returns how the error of a load travels to a peer.
func statusOf(err error) (wire.Status, string) {
	text := fmt.Sprint(err) // not err.Error(), which panics if err holds a nil pointer
	if panicked, ok := errors.AsType[*PanicError](err); ok {
		return wire.Status_PANICKED, fmt.Sprint(panicked.Value) // any value may be passed to panic
	}
	switch {
	case err == ErrClosed: //nolint:errorlint // itself: a loader's error is never it, see loadOutcome
		return wire.Status_CLOSED, text
	case errors.Is(err, ErrNotFound):
		return wire.Status_NOT_FOUND, text
	case errors.Is(err, ErrOverloaded):
		return wire.Status_OVERLOADED, text
	case errors.Is(err, context.DeadlineExceeded):
		return wire.Status_TIMED_OUT, text
	default:
		return wire.Status_LOAD_FAILED, text
	}
}

// errorOf is the inverse of statusOf. If final is true, the caller gets the error and no other node
// is asked. With any other status, the next owner has to be asked.
func errorOf(status wire.Status, text string) (final bool, err error) {
	switch status {
	case wire.Status_NOT_FOUND:
		return true, &remoteError{text, ErrNotFound}
	case wire.Status_OVERLOADED, wire.Status_BUSY:
		return true, &remoteError{text, ErrOverloaded}
	case wire.Status_LOAD_FAILED:
		return true, errors.New(text)
	case wire.Status_PANICKED:
		return true, &PanicError{Value: text}
	case wire.Status_TIMED_OUT:
		return true, &remoteError{text, context.DeadlineExceeded}
	default:
		return false, wire.StatusError(status, text)
	}
}
