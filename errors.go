package peercache

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/typed/causes"
	"github.com/peercache/peercache/internal/wire"
)

var (
	// ErrNotFound says that a key has no value. A loader returns it, alone or wrapped. See also [Cache.Get] and
	// [BatchLoader].
	//
	// The cache treats it as an answer and not as a failed load, so it replaces a stale value. For negative caching,
	// see [Options].NotFoundTTL.
	ErrNotFound = errNotFound() // "peercache: not found"

	// ErrOverloaded says that the cache refused a load to protect the origin (load shedding), in this process or at the
	// key's owner. [Promise 5] has the rules. A caller whose deadline comes first gets context.DeadlineExceeded
	// instead, as most callers do in an overload.
	//
	// Callers also get ErrOverloaded if the owner has no memory for more requests, or if the loader has returned it.
	// [Cache.GetOrLoad] has further causes.
	//
	// [Promise 5]: https://github.com/peercache/peercache/blob/main/docs/guarantees.md#promise-5
	ErrOverloaded = errOverloaded() // "peercache: overloaded"

	// ErrPartial matches every [*PartialError] in errors.Is.
	ErrPartial = errors.New("peercache: some peers did not acknowledge")

	// ErrInvalidKey says that a key or prefix is empty or [too long], or that a key of a [Keyed] cache cannot be
	// converted to its text and back. Nothing was loaded or changed for that key. See also [Keyed.RemovePrefix].
	//
	// [too long]: https://github.com/peercache/peercache/blob/main/docs/limits.md#sizes
	ErrInvalidKey = errInvalidKey() // "peercache: invalid key"

	// ErrClosed is returned by a cache or a [Client] after Close.
	ErrClosed = errClosed() // "peercache: cache closed"
)

// Internal packages return these errors, and so define them. The functions keep those packages out of the documentation,
// as in package io/fs.

func errNotFound() error   { return store.ErrNotFound }
func errOverloaded() error { return engine.ErrOverloaded }
func errInvalidKey() error { return wire.ErrInvalidKey }
func errClosed() error     { return store.ErrClosed }

// ErrorType returns an element for [Options].Errors or Options.NotFound that stands for all errors of type E. If the
// loader returns one of them, errors.As finds it, with its fields, in every process:
//
//	opts := &peercache.Options{Errors: []error{peercache.ErrorType[*RateLimitError]()}}
//
// The fields are serialized like the values of a [Cache], up to [a limit on their size]. Options.Types apply, and a
// Codec does not. Tag a field `peercache:"-"` to leave it out.
//
// A field that cannot be serialized, such as an *http.Response, is zero in other processes. If the cache has a node,
// New logs a warning that names the field. To send the field, use [TypeAs] for its type or for E. Or let the loader
// return an error type of your own, with only the data that callers need. If E has such a field and also its own
// Marshal and Unmarshal methods, the cache serializes E with those methods.
//
// A field of type error is sent like the loader's error. If it is an error of Options.Errors, or one that always
// counts as listed there, it arrives as that error. Any other error arrives as a substitute, which has the same text,
// wraps the same listed errors, and gives the same answers to Timeout and Temporary. errors.Is also finds unlisted
// errors in the substitute, unless the field belongs to an error that is itself in a field.
//
// Other processes get a copy of the error. So if E is a pointer and you have a sentinel of type E, list that sentinel
// too, or errors.Is does not find it there.
//
// Processes identify E by its package and name, and each field by its name. So a deploy may change the fields of E: a
// field that the sender's version lacks is zero.
//
// ErrorType panics if E is an interface, or if E is not a struct and cannot be serialized.
//
// [a limit on their size]: https://github.com/peercache/peercache/blob/main/docs/limits.md#sizes
func ErrorType[E error]() error {
	t, err := causes.NewType(reflect.TypeFor[E]())
	if err != nil {
		panic(fmt.Sprintf("peercache: ErrorType[%v]: %v", reflect.TypeFor[E](), err))
	}
	return t
}

// A PeerError reports that a load failed in another process: the loader returned an error there, or the load was
// refused or timed out. It wraps that error, even if [Options].Errors lists it. [Cache.GetMany] also returns it for
// loads in this process. Get does not wrap "not found" in a PeerError.
//
// Its text contains the peer's URL and [a part of the key], so do not show it to the users of your service. The field
// Key has the whole key.
//
// [a part of the key]: https://github.com/peercache/peercache/blob/main/docs/keys.md#long-keys-and-secret-keys
type PeerError struct {
	Peer string // URL of the process where the load failed; in GetMany it may be this process, or "" without a node
	Key  string
	Err  error
}

func (e *PeerError) Error() string {
	start := "peercache: key " + wire.Quote(e.Key)
	cause := wire.ShortenIn(fmt.Sprint(e.Err), e.Key)
	// The cause may be the text of another PeerError of this key, as when the owner passes on the error of a function of GetOrLoad.
	cause = strings.TrimPrefix(cause, start+": ")
	if peerAndCause, ok := strings.CutPrefix(cause, start+" at "); ok {
		cause = "from " + peerAndCause
	}
	if e.Peer == "" {
		return start + ": " + cause
	}
	return start + " at " + e.Peer + ": " + cause
}

// Unwrap returns Err.
func (e *PeerError) Unwrap() error { return e.Err }

// A PartialError reports that some peers did not acknowledge a Set, Remove, RemovePrefix or Clear within 2 seconds. The
// call has taken effect in all other processes, including the caller's. The peers that the error names
// [may serve the old value] until they get the message.
//
// You need not retry, because delivery continues in the background. The guide says [how to handle the error].
//
// If the caller's context ends first, the call stops waiting, and the error also matches ctx.Err().
//
// [may serve the old value]: https://github.com/peercache/peercache/blob/main/docs/guarantees.md#promise-9
// [how to handle the error]: https://github.com/peercache/peercache/blob/main/docs/freshness.md#if-remove-returns-an-error
type PartialError struct {
	Peers map[string]error // each peer's URL, and why it has not acknowledged; never empty, and no error is nil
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
			missing.Peers[peer] = &busyError{refused.Text}
		}
	}
	return &PartialError{Peers: missing.Peers}
}

// A busyError is the refusal of a peer that has too many requests pending.
type busyError struct{ text string }

func (e *busyError) Error() string { return e.text }
func (*busyError) Unwrap() error   { return ErrOverloaded }

// A PanicError reports that the loader panicked or called runtime.Goexit, or that a [Codec] panicked while it
// deserialized a value. All callers that were waiting for the load get the error, and the process keeps running.
type PanicError struct {
	Value any    // the argument of panic, or its text if the loader ran in another process
	Stack []byte // the loader's stack trace; nil if the loader ran in another process, which logs it
}

func (e *PanicError) Error() string { return fmt.Sprintf("peercache: loader panicked: %v", e.Value) }

// Unwrap returns Value if it is an error.
func (e *PanicError) Unwrap() error {
	err, _ := e.Value.(error)
	return err
}

// publicErrors implements errorcodec.PublicErrors.
type publicErrors struct{}

func (publicErrors) Peer(url, key string, err error) error {
	return &PeerError{Peer: url, Key: key, Err: err}
}

func (publicErrors) Panic(value any, stack []byte) error {
	return &PanicError{Value: value, Stack: stack}
}

func (publicErrors) FindPanic(err error) (value any, found error) {
	if panicked, ok := errors.AsType[*PanicError](err); ok {
		return panicked.Value, panicked
	}
	return nil, nil
}

// stackOfPanic returns the stack of the PanicError in the tree of err, if there is one.
func stackOfPanic(err error) (stack []byte, ok bool) {
	if panicked, ok := errors.AsType[*PanicError](err); ok {
		return panicked.Stack, true
	}
	return nil, false
}
