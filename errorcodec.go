package peercache

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/peercache/peercache/internal/causes"
	"github.com/peercache/peercache/internal/codec"
	"github.com/peercache/peercache/internal/transport"
	"github.com/peercache/peercache/internal/wire"
)

// errorCodec implements [engine.Errors]: it makes the public errors for the engine, and says how the error of a load
// is sent to a peer.
type errorCodec struct{ list *causes.List }

// newErrorCodec returns an error if Options.Errors or Options.NotFound cannot work.
func newErrorCodec(cache string, o *Options) (errorCodec, error) {
	own := map[string]error{
		"peercache.ErrNotFound": ErrNotFound, "peercache.ErrOverloaded": ErrOverloaded, "peercache.ErrClosed": ErrClosed,
		"peercache.ErrInvalidKey": ErrInvalidKey,
	}
	types, err := o.listedTypes()
	if err != nil {
		return errorCodec{}, err
	}
	var logged sync.Map // by the name of the type
	list, err := causes.New(withTypes(o.Errors, types, cache, o.Node), own, func(name string, err error) {
		if _, again := logged.LoadOrStore(name, true); !again && o.Node != nil {
			o.Node.logger.Warn("peercache: an error reaches other nodes without its type: let the loader return an error of your own "+
				"with small and plain fields, or give the type functions with TypeAs in Options.Types", "cache", cache, "type", name, "err", err)
		}
	})
	if err != nil {
		return errorCodec{}, fmt.Errorf("in Options.Errors, %w", err)
	}
	notFound := withTypes(o.NotFound, types, cache, o.Node)
	if i := slices.Index(notFound, ErrNotFound); i >= 0 { // every answer matches it, so all others have to be tried first
		notFound = append(slices.Delete(notFound, i, i+1), ErrNotFound)
	}
	if err := list.DeclareNotFound(notFound); err != nil {
		return errorCodec{}, fmt.Errorf("in Options.NotFound, %w", err)
	}
	return errorCodec{list}, nil
}

// withTypes returns a copy of a list of errors, whose types now follow Options.Types. It logs the fields that do not reach
// other nodes. node may be nil.
func withTypes(errs []error, types *codec.Types, cache string, node *Node) []error {
	listed := slices.Clone(errs)
	for i, err := range listed {
		t, ok := err.(*causes.Type) //nolint:errorlint // itself
		if !ok {
			continue
		}
		if node == nil { // such a cache serializes only those cached errors that are no plain data
			listed[i] = t.With(types, func([]codec.Loss) {})
			continue
		}
		losses := newLossLog(cache, node)
		t = t.With(types, func(found []codec.Loss) { losses.add(found, changedByMarshalers) })
		if missing := t.Missing(); len(missing) > 0 {
			node.logger.Warn("peercache: an error reaches other nodes without some fields: give the error's type, or the field's, functions "+
				"with TypeAs in Options.Types, or let the loader return an error of your own", "cache", cache, "type", t.Name(),
				"fields", strings.Join(missing, "; "))
		}
		listed[i] = t
	}
	return listed
}

func (errorCodec) Peer(url, key string, err error) error {
	return &PeerError{Peer: url, Key: key, Err: err}
}

func (errorCodec) Panic(value any, stack []byte) error {
	return &PanicError{Value: value, Stack: stack}
}

func (f errorCodec) IsListed(err error) bool   { return f.list.Has(err) }
func (f errorCodec) Describe(err error) string { return f.list.Describe(err) }

func (f errorCodec) Encode(err error, a *transport.Answer) {
	if panicked, ok := errors.AsType[*PanicError](err); ok {
		a.Status, a.Text = wire.Status_PANICKED, fmt.Sprint(panicked.Value) // any value may be passed to panic
		if err != error(panicked) {                                         //nolint:errorlint // the loader has wrapped that of another cache
			a.Value = f.Describe(err)
		}
		return
	}
	a.Text = fmt.Sprint(err) // not err.Error(), which panics if err holds a nil pointer
	switch {
	case err == ErrClosed: //nolint:errorlint // itself: the engine wraps that of a loader
		a.Status = wire.Status_CLOSED
		return
	case errors.Is(err, ErrNotFound):
		a.Status = wire.Status_NOT_FOUND
	case errors.Is(err, ErrOverloaded):
		a.Status = wire.Status_OVERLOADED
	case errors.Is(err, context.DeadlineExceeded):
		a.Status = wire.Status_TIMED_OUT
	default:
		a.Status = wire.Status_LOAD_FAILED
	}
	if err != ErrNotFound { //nolint:errorlint // itself: the status says all
		a.Value = f.Describe(err)
	}
}

func (f errorCodec) Decode(a *transport.Answer) error {
	switch a.Status {
	case wire.Status_NOT_FOUND:
		return f.list.Error(a.Value, a.Text, ErrNotFound)
	case wire.Status_OVERLOADED, wire.Status_BUSY:
		return f.list.Error(a.Value, a.Text, ErrOverloaded)
	case wire.Status_LOAD_FAILED:
		if isKeyUnknownToRelease(a.Text) {
			return nil
		}
		return f.list.Error(a.Value, a.Text, nil)
	case wire.Status_PANICKED:
		if a.Value != "" {
			return f.list.Error(a.Value, a.Text, &PanicError{Value: a.Text})
		}
		return &PanicError{Value: a.Text}
	case wire.Status_TIMED_OUT:
		return f.list.Error(a.Value, a.Text, context.DeadlineExceeded)
	default:
		return nil
	}
}
