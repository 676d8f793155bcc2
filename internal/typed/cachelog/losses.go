package cachelog

import (
	"context"
	"log/slog"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/peercache/peercache/internal/typed/codec"
)

const (
	// Most types that change do so in every value, and the first loads show it. The sample finds the changes that
	// depend on the value, at a hundredth of the cost (both arbitrary).
	firstCompared = 32
	comparedEvery = 100

	// maxLogged bounds the lines of one cache, and the memory that keeps them from being repeated (arbitrary).
	maxLogged = 256
)

// Losses logs which parts of a cache's values or errors do not arrive as they were. It logs each part once, by its
// path and never with its content. The path has the beginnings of the keys of maps.
type Losses struct {
	cfg         *Config
	comparesAll bool
	serialized  atomic.Uint64 // values so far

	mu     sync.Mutex // guards the field below
	logged map[loggedLoss]bool
}

type loggedLoss struct {
	kind  codec.LossKind
	field string
	t     reflect.Type
}

// An exactingHandler is the log handler of package cachetest, whose nodes compare every value. The request comes with
// the handler, because that reaches all caches of a node without an option that only tests would use.
type exactingHandler interface{ ComparesEveryValue() }

// NewLosses returns a log for the values of the cache, or for one type of its errors.
func (l *Log) NewLosses() *Losses {
	_, comparesAll := l.cfg.Handler.(exactingHandler)
	return &Losses{cfg: &l.cfg, comparesAll: comparesAll, logged: make(map[loggedLoss]bool)}
}

// LeftOut logs the fields of a type that no value keeps.
func (l *Losses) LeftOut(fields []string) {
	if len(fields) > 0 {
		l.cfg.Logger().Warn("peercache: a value's fields arrive as zero, because they are tagged `json:\"-\"` and are not plain data, "+
			"or are a sync.Map: if that is intended, as for a secret, add the tag `peercache:\"-\"`; "+
			"to send them, remove the json tag, or give their struct functions with TypeAs in Options.Types",
			"cache", l.cfg.Cache, "fields", strings.Join(fields, " "))
	}
}

// ShouldCompare counts a value, and reports whether to compare it with its decoded copy.
func (l *Losses) ShouldCompare() bool {
	n := l.serialized.Add(1)
	return l.comparesAll || n <= firstCompared || n%comparedEvery == 0
}

// Add logs what the default serialization has lost of one value.
func (l *Losses) Add(losses []codec.Loss) { l.add(losses, changedByMarshalers) }

// AddOfJSON logs what encoding/json has lost of one value.
func (l *Losses) AddOfJSON(losses []codec.Loss) { l.add(losses, changedByJSON) }

// add logs those losses of one value that are new, with one line for each kind and type. changed is the message for
// the kind codec.Changed, whose fix depends on the codec.
func (l *Losses) add(losses []codec.Loss, changed string) {
	for losses = l.keepNew(losses); len(losses) > 0; {
		first, paths, rest := losses[0], []string(nil), losses[:0]
		for _, loss := range losses {
			if loss.Kind == first.Kind && loss.Type == first.Type {
				paths = append(paths, loss.Path)
			} else {
				rest = append(rest, loss)
			}
		}
		level, message := slog.LevelWarn, lossMessages[first.Kind]
		switch first.Kind {
		case codec.Changed:
			message = changed
		case codec.Equivalent, codec.Converted:
			level = slog.LevelInfo
		}
		l.cfg.Logger().Log(context.Background(), level, message, "cache", l.cfg.Cache, "field", strings.Join(paths, " "), "type", first.Type.String())
		losses = rest
	}
}

// keepNew returns the losses that are not logged yet, and notes them as logged.
func (l *Losses) keepNew(losses []codec.Loss) (unseen []codec.Loss) {
	if len(losses) == 0 {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, loss := range losses {
		key := loggedLoss{loss.Kind, loss.Field, loss.Type}
		if loss.Kind != codec.Changed && loss.Kind != codec.NotDerived {
			key.field = "" // the fix is the same wherever the type stands
		}
		if !l.logged[key] && len(l.logged) < maxLogged {
			l.logged[key] = true
			unseen = append(unseen, loss)
		}
	}
	return unseen
}

// ErrorLosesType logs that the errors of a listed type are sent without that type, because one could not be serialized.
func (l *Log) ErrorLosesType(name string, cause error) {
	if _, again := l.lostErrorTypes.LoadOrStore(name, true); !again {
		l.cfg.Logger().Warn("peercache: an error reaches other nodes without its type: let the loader return an error of your own "+
			"with small and plain fields, or give the type functions with TypeAs in Options.Types", "cache", l.cfg.Cache, "type", name, "err", cause)
	}
}

// ErrorLosesFields logs the fields of a listed type of errors that are never sent.
func (l *Log) ErrorLosesFields(name string, fields []string) {
	if len(fields) > 0 {
		l.cfg.Logger().Warn("peercache: an error reaches other nodes without some fields: give the error's type, or the field's, functions "+
			"with TypeAs in Options.Types, or let the loader return an error of your own", "cache", l.cfg.Cache, "type", name,
			"fields", strings.Join(fields, "; "))
	}
}

const (
	changedByMarshalers = "peercache: a value is changed by the Marshal and Unmarshal methods of its type: " +
		"give the type functions with TypeAs in Options.Types, or, if it is yours, tag the field `peercache:\"-\"` to accept that"
	changedByJSON = "peercache: a value is changed by encoding/json: " +
		"remove Options.Codec to use the default serialization, or, if the type is yours, tag the field `peercache:\"-\"` to accept that"
)

var lossMessages = map[codec.LossKind]string{
	codec.TypeLost:  "peercache: a value in an interface loses its type: list the type with TypeOf in Options.Types",
	codec.EntryLost: "peercache: a value loses the entries of a map whose keys have this type: list the type with TypeOf in Options.Types, or give the struct around the map functions with TypeAs",
	codec.ZoneInKey: "peercache: look-ups in a value's map find nothing, because its keys have times with a zone, " +
		"which == does not recognize after serialization: use t.UTC() or t.Unix() in the keys and in the look-ups",
	codec.NotDerived: "peercache: a value's field arrives as zero or changed, because it is tagged `json:\"-\"` and UnmarshalJSON does not restore it: " +
		"give the type functions with TypeAs in Options.Types, or, if it is yours, remove the tag or add `peercache:\"-\"`",
	codec.Converted: "peercache: a value is changed by the functions that Options.Types has for its type",
	codec.Equivalent: "peercache: a value arrives with other unexported fields, but is equal by its own Equal or Cmp method: " +
		"if that is not enough, give the type functions with TypeAs in Options.Types",
}
