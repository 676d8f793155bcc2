// Package cachelog logs what goes wrong in a cache although no caller gets an error. It has the texts of these lines, and decides
// how often each is written. A mistake in the program is logged once for each cache, because it recurs with each load.
//
//	loader.go    failed reloads, loads that keep failing, and mistakes of the loader or of a function of GetOrLoad
//	losses.go    the parts of values and errors that do not reach other processes as they were
//	toolarge.go  values that are too large to be cached, or to be kept in a full cache
package cachelog

import (
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/peercache/peercache/internal/base/clock"
)

// A Config describes the log of one cache.
type Config struct {
	// As in peercache.Options, with the defaults filled in.
	Cache               string
	MaxTTL, LoadTimeout time.Duration

	HasLoader bool

	// Logger returns the current logger. A program may set the default logger after it has created its caches.
	Logger func() *slog.Logger

	// Handler is the handler of the logger that the user has given to the node, nil without a node.
	Handler slog.Handler

	// StackOfPanic returns the stack of the peercache.PanicError in the tree of err, if there is one.
	StackOfPanic func(err error) (stack []byte, ok bool)
}

// A Log is the log of one cache. It implements engine.LoaderLog, and its methods are safe for concurrent use.
type Log struct {
	cfg Config

	warnedOfTransaction, warnedOfTTL, warnedOfKeys, warnedOfSize, warnedOfTimeout atomic.Bool

	storesNothing atomic.Bool // MaxBytes is negative

	lostErrorTypes sync.Map // has the names that are logged

	failures     atomic.Int64 // of reloads, since the last line about them
	failureLines clock.Limiter

	failingLines clock.Limiter // about loads that keep failing
	suspectLines clock.Limiter // about values beside an error

	withoutRoom repeats
	roomLines   clock.Limiter
}

// New returns the log of a cache.
func New(cfg Config) *Log { return &Log{cfg: cfg} }

// isFirst sets a flag, and reports whether it was not set. It writes only once, so that loads do not compete for the flag.
func isFirst(warned *atomic.Bool) bool { return !warned.Load() && !warned.Swap(true) }
