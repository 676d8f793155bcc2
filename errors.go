package peercache

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/peercache/peercache/internal/causes"
	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/invalidation"
	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/wire"
)

var (
	// ErrNotFound says that a key has no value. A loader returns it, alone or wrapped, and errors.Is finds it in
	// every process. The cache treats it as an answer and not as a failed load: it can be cached (see
	// [Options].NotFoundTTL), and it replaces a stale value. Wrap it in other errors that are answers, such as
	// "forbidden", and list those in Options.Errors.
	ErrNotFound = store.ErrNotFound

	// ErrOverloaded says that the cache refused a load to protect the origin. An HTTP service should answer 503. Get
	// returns it if the key needs a new load, and that load has waited too long because [Options].MaxLoads or
	// Options.Limiter is reached: Options.MaxLoads says how long that is. Get also returns it if the key's owner has no
	// memory for more requests, and a loader may return it too. [Cache.GetOrLoad] also returns it to a caller that has
	// waited for Options.LoadTimeout while the functions of other callers kept failing.
	//
	// A caller whose deadline comes first gets context.DeadlineExceeded instead, as most do in an overload. So answer 503
	// for both errors.
	//
	// errors.Is finds ErrOverloaded in every process. The cache does not retry in another process, because that would
	// put the same load on the origin.
	ErrOverloaded = engine.ErrOverloaded

	// ErrPartial matches the error of a Set, Remove, RemovePrefix or Clear that some peers have not acknowledged in
	// time. Use errors.As with a [*PartialError] to learn which peers.
	ErrPartial = errors.New("peercache: some peers did not acknowledge")

	// ErrInvalidKey says that a key or prefix is empty or has more than 16 KiB, or that a key of a [Keyed] cache cannot
	// be converted to its text and back. Nothing was loaded or changed for that key. If keys come from your users, an
	// HTTP service should answer 400. It is also the error of a removal that no key of a Keyed cache can match: see
	// [Keyed.RemovePrefix].
	ErrInvalidKey = wire.ErrInvalidKey

	// ErrClosed is returned by a cache or a [Client] after Close.
	ErrClosed = store.ErrClosed
)

// ErrorType returns an element for [Options].Errors that stands for all errors of type E. If the loader returns such
// an error, errors.As finds it, with its fields, in every process:
//
//	opts := &peercache.Options{Errors: []error{peercache.ErrorType[*RateLimitError]()}}
//
// The fields are serialized like the values of a [Cache] without a Codec, and with its Options.Types, up to 32 KiB in
// total. Tag a field `peercache:"-"` to leave it out.
//
// A field that cannot be serialized, such as an *http.Response, is zero in other processes. If the cache has a node,
// New logs a warning that names the field. To send the field, use [TypeAs] for its type or for E. Or let the loader
// return an error type of your own, with only the data that callers need. If E has such a field and also its own
// Marshal and Unmarshal methods, the cache serializes E with those methods.
//
// A field of type error is sent in the same way as the loader's error. If the field holds an error of Options.Errors,
// or one of the errors that need not be listed there, it arrives as that error. Any other error arrives as a
// substitute, which has the same text, wraps the same listed errors, and gives the same answers to Timeout and
// Temporary.
//
// Processes identify E by its package and name, and each field by its name. So two versions of a program may differ
// in the fields of E: a field that the sender's version lacks is zero.
//
// ErrorType panics if E is an interface, or if E is not a struct and cannot be serialized.
func ErrorType[E error]() error {
	t, err := causes.NewType(reflect.TypeFor[E]())
	if err != nil {
		panic(fmt.Sprintf("peercache: ErrorType[%v]: %v", reflect.TypeFor[E](), err))
	}
	return t
}

// A PeerError reports that a load failed in another process: the loader returned an error there, the load was refused
// because of [Options].MaxLoads or Options.Limiter, or it timed out. The cache did not retry elsewhere. [Cache.GetMany]
// returns a PeerError for every failed key, even if the load ran in this process.
//
// Its text contains the peer's URL and up to 128 bytes of the key, so do not show it to the users of your service. Of a
// key over 1,024 bytes, the text shows only the first 32 bytes. The field Key always has the whole key.
type PeerError struct {
	Peer string // URL of the node where the load failed; in GetMany it may be this node's, or "" without a node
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

// A PartialError reports that some peers did not acknowledge a Set, Remove, RemovePrefix or Clear within 2 seconds, or
// before the caller's context ended. The call has taken effect in the calling process and in all other peers. For a
// call of a [Client], "the calling process" is the member that the client sent the call to.
//
// There is no need to retry: delivery continues until the peers acknowledge or leave, for ten minutes at most. If no
// reader may see the old value, wait or fail the request. Otherwise it is enough to log the error.
//
// A process that has lost all its peers, two or more, does not wait for them. For ten minutes its calls return a
// PartialError at once, which names the lost peers.
//
// Until such a peer gets the message, it may serve the old value, both to its own callers and to other processes. It
// may serve an entry that it owns or replicates until the TTL and [Options].StaleFor have passed. Its local copies end
// within 10 seconds of a change of the members or of a failed exchange with a peer, or after Options.CopyTTL if that is
// set. The calling process does not read the affected keys from these peers.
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
