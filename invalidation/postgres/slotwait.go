package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// This file limits how stale the caches get while the Follower waits for a replication slot.
//
// PostgreSQL creates a slot only after all transactions that are writing have ended, in any
// database of the server. With a batch job, that can take hours, during which the Follower sees no
// changes. It therefore clears the caches every stallTimeout while it waits, just as it does when
// replication lags.
//
// It clears them only right after the server answered a query and accepted a new connection. If the
// database is down, the cached values may be all that the service has
// (TestNothingIsClearedWhileServerIsDown). It also skips the Clears while the previous Follower of
// its group is still following.
//
// Each Follower times its own wait, so a rollout that replaces Followers quickly delays the first
// Clear. Old values can then last over 20 seconds.

// A slotWait is the state of a Follower that is connected, but has no replication stream yet. The
// zero value means that the Follower is not waiting. Only Run's goroutine uses it.
//
// The state survives a reconnect. Otherwise the caches would never be cleared if the server ended
// each attempt within stallTimeout.
type slotWait struct {
	// since is when the wait began, or when its latest Clear became due.
	since time.Time

	// loggedCause is the description of the blocking transaction that was last logged.
	loggedCause string
}

// clearWhileWaiting logs what the Follower is waiting for, and clears the caches if that is due.
// Call it periodically during the wait, each time right after s has answered a query.
//
// cause describes what blocks the Follower. waitCtx should end when the wait does, so that a slow
// attempt to connect cannot delay the start of the stream.
func (f *Follower) clearWhileWaiting(ctx, waitCtx context.Context, s *session, cause func(context.Context) (string, error)) error {
	w := &f.slotWait
	if w.since.IsZero() {
		w.since = time.Now()
	}
	waited := time.Since(w.since)
	if waited < f.stallTimeout/2 { // most waits end sooner, and deserve no warning
		return nil
	}
	text, err := cause(ctx)
	if err != nil {
		return err
	}
	if text != w.loggedCause {
		w.loggedCause = text
		f.log().Warn(fmt.Sprintf("not following the database yet: waiting for older transactions to end, and clearing the caches every %v until then: "+
			"end or split long transactions, including those in other databases, or use Notifications", f.stallTimeout), "waits_for", text)
	}
	if waited < f.stallTimeout {
		return nil
	}

	// No Clear is needed while the previous Follower of the group is still following.
	if s.candidate {
		if hasPredecessor, err := s.othersHold(ctx, f.group, predecessorLock); hasPredecessor || err != nil {
			return err
		}
	}
	w.since = time.Now()
	if !f.mayClear(waitCtx, s) {
		return ctx.Err()
	}
	return f.clearAll(ctx)
}

// mayClear reports whether the server of s accepts a new connection. Clearing the caches is unsafe
// otherwise, because the loaders may need new connections to fill them again.
func (f *Follower) mayClear(ctx context.Context, s *session) bool {
	// The session may be idle during this attempt and the Clear that follows it. Together they must
	// take less than abandonAfter, or the server would close the session.
	attempt, cancel := context.WithTimeout(ctx, f.abandonAfter/2)
	defer cancel()
	err := f.tryConnect(attempt, s.server)
	if ctx.Err() != nil {
		return false
	}
	// Warn only about the first failure in a series.
	if alreadyWarned := f.skipsClears.Swap(err != nil); err != nil && !alreadyWarned {
		f.log().Warn("not clearing the caches while new connections to the database fail: its changes go unnoticed", "err", err)
	}
	return err == nil
}

// blockerSQL describes the transaction that blocks the server process with ID $1. It reads only
// columns that every role may see. A prepared transaction has no process, so its details come from
// pg_prepared_xacts.
const blockerSQL = `SELECT concat_ws(', ', 'transaction ' || wanted.transactionid, 'process ' || a.pid, 'database ' || coalesce(a.datname, p.database),
    'user ' || coalesce(a.usename, p.owner), 'application ' || nullif(a.application_name, ''), 'prepared as ' || p.gid)
FROM pg_locks wanted
LEFT JOIN pg_locks held ON held.transactionid = wanted.transactionid AND held.granted AND held.mode = 'ExclusiveLock'
LEFT JOIN pg_stat_activity a ON a.pid = held.pid
LEFT JOIN pg_prepared_xacts p ON p.transaction = wanted.transactionid
WHERE wanted.pid = $1 AND wanted.locktype = 'transactionid' AND NOT wanted.granted`

// blockerOf returns, for the log, a description of the transaction that blocks the server process
// with the given ID.
func (s *session) blockerOf(ctx context.Context, pid uint32) (string, error) {
	var blocker string
	err := s.use(ctx, connectTimeout, func(ctx context.Context) error {
		return s.conn.QueryRow(ctx, blockerSQL, pgx.QueryExecModeExec, int64(pid)).Scan(&blocker)
	})
	if _, isServerErr := errors.AsType[*pgconn.PgError](err); isServerErr && !s.conn.IsClosed() || // only the query failed
		errors.Is(err, pgx.ErrNoRows) { // the process is not blocked by a transaction right now
		return "a transaction that the server does not name", nil
	}
	if err != nil {
		return "", fmt.Errorf("asking what the replication slot waits for: %w", err)
	}
	return blocker, nil
}
