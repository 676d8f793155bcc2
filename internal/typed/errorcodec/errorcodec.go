// Package errorcodec converts the errors of a cache's loader on their way: to the engine, to a peer and back, and to the caller.
// Package causes serializes them.
//
//	errorcodec.go  the status, text and description with which an error is sent to a peer
//	notfound.go    how the errors of Options.NotFound pass through a cache
package errorcodec

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/peercache/peercache/internal/engine"
	"github.com/peercache/peercache/internal/store"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/typed/cachelog"
	"github.com/peercache/peercache/internal/typed/causes"
	"github.com/peercache/peercache/internal/typed/codec"
	"github.com/peercache/peercache/internal/wire"
)

// A Config describes the errors of one cache.
type Config struct {
	// As in peercache.Options.
	Errors, NotFound []error
	Types            *codec.Types

	// Log is told what errors lose on their way to other nodes. It is nil in a cache without a node, which serializes only those
	// cached errors that are no plain data.
	Log *cachelog.Log

	Public PublicErrors
}

// PublicErrors makes and finds the errors whose types are in package peercache, which this package cannot import.
type PublicErrors interface {
	// Peer returns a PeerError, and Panic a PanicError.
	Peer(url, key string, err error) error
	Panic(value any, stack []byte) error

	// FindPanic returns the PanicError in the tree of err with its Value, or nil.
	FindPanic(err error) (value any, found error)
}

// A Codec converts the errors of one cache. It implements [engine.Errors], and is safe for concurrent use.
type Codec struct {
	list   *causes.List
	public PublicErrors
}

// New returns an error if Options.Errors or Options.NotFound cannot work.
func New(cfg *Config) (*Codec, error) {
	own := map[string]error{
		"peercache.ErrNotFound": store.ErrNotFound, "peercache.ErrOverloaded": engine.ErrOverloaded, "peercache.ErrClosed": store.ErrClosed,
		"peercache.ErrInvalidKey": wire.ErrInvalidKey,
	}
	list, err := causes.New(cfg.withTypes(cfg.Errors), own, func(name string, err error) {
		if cfg.Log != nil {
			cfg.Log.ErrorLosesType(name, err)
		}
	})
	if err != nil {
		return nil, fmt.Errorf("in Options.Errors, %w", err)
	}
	notFound := cfg.withTypes(cfg.NotFound)
	if i := slices.Index(notFound, store.ErrNotFound); i >= 0 { // every answer matches it, so all others have to be tried first
		notFound = append(slices.Delete(notFound, i, i+1), store.ErrNotFound)
	}
	if err := list.DeclareNotFound(notFound); err != nil {
		return nil, fmt.Errorf("in Options.NotFound, %w", err)
	}
	return &Codec{list, cfg.Public}, nil
}

// withTypes returns a copy of a list of errors, whose types now follow Options.Types. It logs the fields that do not reach
// other nodes.
func (cfg *Config) withTypes(errs []error) []error {
	listed := slices.Clone(errs)
	for i, err := range listed {
		t, ok := err.(*causes.Type) //nolint:errorlint // itself
		if !ok {
			continue
		}
		if cfg.Log == nil {
			listed[i] = t.With(cfg.Types, func([]codec.Loss) {})
			continue
		}
		t = t.With(cfg.Types, cfg.Log.NewLosses().Add)
		cfg.Log.ErrorLosesFields(t.Name(), t.Missing())
		listed[i] = t
	}
	return listed
}

// Peer implements [engine.Errors].
func (c *Codec) Peer(url, key string, err error) error { return c.public.Peer(url, key, err) }

// Panic implements [engine.Errors].
func (c *Codec) Panic(value any, stack []byte) error { return c.public.Panic(value, stack) }

// IsListed implements [engine.Errors].
func (c *Codec) IsListed(err error) bool { return c.list.Has(err) }

// Encode implements [engine.Errors].
func (c *Codec) Encode(err error, a *transport.Answer) {
	if value, panicked := c.public.FindPanic(err); panicked != nil {
		a.Status, a.Text = wire.Status_PANICKED, fmt.Sprint(value) // any value may be passed to panic
		if err != panicked {                                       //nolint:errorlint // the loader has wrapped that of another cache
			a.Value = c.list.Describe(err)
		}
		return
	}
	a.Text = fmt.Sprint(err) // not err.Error(), which panics if err holds a nil pointer
	switch {
	case err == store.ErrClosed: //nolint:errorlint // itself: the engine wraps that of a loader
		a.Status = wire.Status_CLOSED
		return
	case errors.Is(err, store.ErrNotFound):
		a.Status = wire.Status_NOT_FOUND
	case errors.Is(err, engine.ErrOverloaded):
		a.Status = wire.Status_OVERLOADED
	case errors.Is(err, context.DeadlineExceeded):
		a.Status = wire.Status_TIMED_OUT
	default:
		a.Status = wire.Status_LOAD_FAILED
	}
	if err != store.ErrNotFound { //nolint:errorlint // itself: the status says all
		a.Value = c.list.Describe(err)
	}
}

// Decode implements [engine.Errors].
func (c *Codec) Decode(a *transport.Answer) error {
	switch a.Status {
	case wire.Status_NOT_FOUND:
		return c.list.Error(a.Value, a.Text, store.ErrNotFound)
	case wire.Status_OVERLOADED, wire.Status_BUSY:
		return c.list.Error(a.Value, a.Text, engine.ErrOverloaded)
	case wire.Status_LOAD_FAILED:
		if saysKeyIsUnreadable(a.Text) {
			return nil
		}
		return c.list.Error(a.Value, a.Text, nil)
	case wire.Status_PANICKED:
		if a.Value != "" {
			return c.list.Error(a.Value, a.Text, c.Panic(a.Text, nil))
		}
		return c.Panic(a.Text, nil)
	case wire.Status_TIMED_OUT:
		return c.list.Error(a.Value, a.Text, context.DeadlineExceeded)
	default:
		return nil
	}
}

// saysKeyIsUnreadable reports whether the text of a peer's error is the one with which release v0.2.0 says that it cannot read
// the text of a typed key, such as the "%" of a zero value. That is no answer of the origin, so the next owner is asked.
func saysKeyIsUnreadable(text string) bool {
	return strings.HasPrefix(text, `peercache: "`) && strings.Contains(text, ", as Keyed.Key returns it: ")
}
