package peercache

import (
	"fmt"
	"log/slog"
	"reflect"
	"sync/atomic"
)

// A loaderLog logs what goes wrong with a cache's loader without any caller getting an error. A mistake in the program is
// logged once for each cache, because it recurs with each load. It implements [engine.LoaderLog].
type loaderLog struct {
	cache string
	node  *Node // nil in a cache without one

	warnedOfTransaction atomic.Bool
}

// loggerOf returns the logger of a cache's node, which may be nil. Do not keep the result: a program may set the default
// logger after it has created its caches.
func loggerOf(n *Node) *slog.Logger {
	if n == nil {
		return slog.Default()
	}
	return n.logger
}

// TookFromContext notes that the loader has taken a value from its caller's context.
func (l *loaderLog) TookFromContext(value any) {
	if !l.warnedOfTransaction.Load() && isTransaction(value) && !l.warnedOfTransaction.Swap(true) {
		loggerOf(l.node).Warn("peercache: a loader has taken a transaction from its caller's context, and may cache rows that are rolled back: "+
			"set Options.HideContext", "cache", l.cache, "type", fmt.Sprintf("%T", value))
	}
}

// isTransaction reports whether a value has the methods Commit and Rollback. No interface would do, because their signatures
// differ between database/sql, pgx and GORM. The names must be constants: see TestLinkerRemovesUnusedMethods.
func isTransaction(value any) bool {
	t := reflect.TypeOf(value)
	if _, ok := t.MethodByName("Rollback"); !ok {
		return false
	}
	_, ok := t.MethodByName("Commit")
	return ok
}
