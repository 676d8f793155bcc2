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

// This file warns when serialization changes a value or an error, so that other processes get
// something different from what the loader returned. A part that is changed or dropped is called a
// loss (see [codec.Loss]). Package codec finds the losses, and this file decides which ones to log.
// Some losses show only when a value is compared with its decoded copy. That is expensive, so only
// a sample of the values is compared.

const (
	// The first numAlwaysCompared values are all compared, because most types that change do so in
	// every value. After that, one value in compareInterval is compared, which finds the changes
	// that depend on the value at a hundredth of the cost. Both numbers are arbitrary.
	numAlwaysCompared = 32
	compareInterval   = 100

	// maxLogged limits how many losses one Losses logs, and thus the memory that it needs to avoid
	// repeating them (arbitrary).
	maxLogged = 256
)

// Losses logs the losses of a cache's values, or of one type of its errors. Each loss is logged
// once. The message has the path of the affected part, such as Order.Meta["id"], but never its
// content. A path does include the beginnings of map keys.
type Losses struct {
	cfg           *Config
	comparesAll   bool          // whether to compare every value instead of a sample
	numSerialized atomic.Uint64 // calls of ShouldCompare so far

	mu     sync.Mutex // guards logged
	logged map[loggedLoss]bool
}

// A loggedLoss identifies a loss that was logged. Losses with equal loggedLoss are duplicates.
type loggedLoss struct {
	kind  codec.LossKind
	field string
	t     reflect.Type
}

// A compareAllHandler is a log handler that asks for every value to be compared. Package cachetest
// gives such a handler to its nodes. The handler reaches all caches of a node, which avoids an
// option that only tests would use.
type compareAllHandler interface{ ComparesEveryValue() }

// NewLosses returns a new Losses, for the values of the cache or for one type of its errors.
func (l *Log) NewLosses() *Losses {
	_, comparesAll := l.cfg.Handler.(compareAllHandler)
	return &Losses{cfg: &l.cfg, comparesAll: comparesAll, logged: make(map[loggedLoss]bool)}
}

// LeftOut logs the fields of the value type that are never serialized, if there are any.
func (l *Losses) LeftOut(fields []string) {
	if len(fields) > 0 {
		l.cfg.Logger().Warn("peercache: a value has fields that are not serialized and will be zero, because they are a sync.Map, "+
			"or are tagged `json:\"-\"` and are not plain data: if that is intended, as for a secret, add the tag `peercache:\"-\"`; "+
			"otherwise remove the json tag, or use TypeAs in Options.Types to convert their struct",
			"cache", l.cfg.Cache, "fields", strings.Join(fields, " "))
	}
}

// ShouldCompare reports whether the next value should be compared with its decoded copy. Each call
// counts as one value of the sample.
func (l *Losses) ShouldCompare() bool {
	n := l.numSerialized.Add(1)
	return l.comparesAll || n <= numAlwaysCompared || n%compareInterval == 0
}

// Add logs the losses of one value that was encoded by the default serialization.
func (l *Losses) Add(losses []codec.Loss) { l.add(losses, changedByMarshalers) }

// AddOfJSON logs the losses of one value that was encoded by encoding/json.
func (l *Losses) AddOfJSON(losses []codec.Loss) { l.add(losses, changedByJSON) }

// add logs the losses that were not logged before, with one message for each combination of kind
// and type. changedMessage is the message for the kind codec.Changed, whose fix depends on the codec.
func (l *Losses) add(losses []codec.Loss, changedMessage string) {
	for losses = l.takeUnlogged(losses); len(losses) > 0; {
		// Collect the paths of all losses like the first one. Leave the others for the next round.
		first, paths, remaining := losses[0], []string(nil), losses[:0]
		for _, loss := range losses {
			if loss.Kind == first.Kind && loss.Type == first.Type {
				paths = append(paths, loss.Path)
			} else {
				remaining = append(remaining, loss)
			}
		}
		level, message := slog.LevelWarn, lossMessages[first.Kind]
		switch first.Kind {
		case codec.Changed:
			message = changedMessage
		case codec.Equivalent, codec.Converted:
			level = slog.LevelInfo // these kinds are harmless
		}
		l.cfg.Logger().Log(context.Background(), level, message, "cache", l.cfg.Cache, "field", strings.Join(paths, " "), "type", first.Type.String())
		losses = remaining
	}
}

// takeUnlogged returns the losses that have not been logged yet, and records them as logged. Once
// maxLogged losses are recorded, it returns no more.
func (l *Losses) takeUnlogged(losses []codec.Loss) (unlogged []codec.Loss) {
	if len(losses) == 0 {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, loss := range losses {
		key := loggedLoss{loss.Kind, loss.Field, loss.Type}
		if loss.Kind != codec.Changed && loss.Kind != codec.NotDerived {
			key.field = "" // the fix is the same wherever the type occurs, so log it only once
		}
		if !l.logged[key] && len(l.logged) < maxLogged {
			l.logged[key] = true
			unlogged = append(unlogged, loss)
		}
	}
	return unlogged
}

// ErrorLosesType logs that an error was sent to other nodes without its type, because it could not
// be serialized. name is the name of the type, which the user has listed in the options. Each type
// is logged once.
func (l *Log) ErrorLosesType(name string, cause error) {
	if _, isLogged := l.lostErrorTypes.LoadOrStore(name, true); !isLogged {
		l.cfg.Logger().Warn("peercache: an error reaches other nodes without its type, because it cannot be serialized: "+
			"return an error type of your own with small, plain fields, or use TypeAs in Options.Types to convert this one", "cache", l.cfg.Cache, "type", name, "err", cause)
	}
}

// ErrorLosesFields logs the fields of a listed error type that are never sent, if there are any.
func (l *Log) ErrorLosesFields(name string, fields []string) {
	if len(fields) > 0 {
		l.cfg.Logger().Warn("peercache: an error reaches other nodes without some of its fields: "+
			"use TypeAs in Options.Types to convert the error or those fields, or return an error type of your own", "cache", l.cfg.Cache, "type", name,
			"fields", strings.Join(fields, "; "))
	}
}

// These are the messages for the kind codec.Changed.
const (
	changedByMarshalers = "peercache: a value changes when it passes through its type's Marshal and Unmarshal methods: " +
		"use TypeAs in Options.Types to convert the type or, if you own it, accept the change by tagging the field `peercache:\"-\"`"
	changedByJSON = "peercache: a value is changed by encoding/json: " +
		"remove Options.Codec to use the default serialization, or, if the type is yours, tag the field `peercache:\"-\"` to accept that"
)

// lossMessages holds the messages for all other kinds of losses.
var lossMessages = map[codec.LossKind]string{
	codec.TypeLost: "peercache: a value in an interface loses its type: list the type with TypeOf in Options.Types",
	codec.EntryLost: "peercache: a value loses map entries during serialization, because their keys have this type: " +
		"list the type with TypeOf in Options.Types, or use TypeAs to convert the struct that contains the map",
	codec.ZoneInKey: "peercache: look-ups in a value's map find nothing, because its keys have times with a zone, " +
		"which == does not recognize after serialization: use t.UTC() or t.Unix() in the keys and in the look-ups",
	codec.NotDerived: "peercache: a value's field is zero or different after serialization, " +
		"because it is tagged `json:\"-\"` and UnmarshalJSON does not restore it: " +
		"use TypeAs in Options.Types to convert the type or, if you own it, remove the tag or add `peercache:\"-\"`",
	codec.Converted: "peercache: a value is changed by the functions that Options.Types has for its type",
	codec.Equivalent: "peercache: a value has different unexported fields after serialization, but is equal by its own Equal or Cmp method: " +
		"if those fields matter, use TypeAs in Options.Types to convert the type",
}
