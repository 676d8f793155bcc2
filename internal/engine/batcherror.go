package engine

import (
	"strings"
	"sync"

	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// A batchError stands for an error that several keys of one call of the loader have. Such an error often lists the keys, so to
// serialize or measure it for each key would take quadratic time. Callers get the loader's own error: see [store.Envelope].
type batchError struct {
	store.Envelope

	// Each of these does its work at its first call, and may call the user's code.
	encoded func() transport.Answer
	kept    func() (error, uint32) // see errorToKeep
}

// ErrorOfKeys returns the form of err for so many results of one call of [Config].Load.
func ErrorOfKeys(err error, keys int, codec Errors) error {
	if keys < 2 || err == store.ErrNotFound || err == store.ErrClosed { //nolint:errorlint // the engine compares with these themselves
		return err
	}
	e := &batchError{Envelope: store.Enclose(err)}
	e.encoded = sync.OnceValue(func() transport.Answer { return encodeError(err, codec) })
	e.kept = sync.OnceValues(func() (error, uint32) { //nolint:staticcheck // the error is data, and no failure
		kept, size := errorToKeep(err, codec)
		// Each key is charged its share of a long error, because the entries of one call expire at about the same time.
		return ErrorOfKeys(kept, keys, codec), max(size/uint32(keys), min(size, wire.MaxText))
	})
	return e
}

// encodeError returns the answer that tells a peer of an error. It may call the user's code, unless err is ErrNotFound itself.
func encodeError(err error, codec Errors) (a transport.Answer) {
	if shared, ok := err.(*batchError); ok { //nolint:errorlint // itself
		return shared.encoded()
	}
	codec.Encode(err, &a)
	if text := wire.Clip(a.Text); text != a.Text {
		a.Text = strings.Clone(text) // so that the rest is freed
	}
	return a
}
