package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// A new replication slot waits for the end of all transactions that are writing, in any database of
// the server. Beside a batch job that can take hours, in which nobody follows. So the Follower
// clears the caches meanwhile, as often as beside a stream that lags.
//
// It does so only right after the server has answered a query and accepted a new connection. Otherwise the
// caches may be all that the service has (TestNothingIsClearedWhileServerIsDown).
//
// Each new Follower begins its wait before the first Clear anew, so a quick rollout delays that Clear.

// A slotWait is the state of a Follower that is connected, but has no stream yet. It outlasts a
// connection, or a server that ends each attempt within quietFor would prevent every Clear. The zero
// value says that the Follower does not wait. The goroutine of Run uses it.
type slotWait struct {
	since  time.Time // the start of the wait, or when its latest Clear was due
	logged string    // the latest cause in the log
}

// keepWaiting is called regularly while the Follower waits for its slot, each time after s has answered
// a query. It logs what the Follower waits for, which cause tells, and clears the caches when that is due.
// waiting ends with the wait, so that no attempt to connect delays the stream.
func (f *Follower) keepWaiting(ctx, waiting context.Context, s *session, cause func(context.Context) (string, error)) error {
	w := &f.slotWait
	if w.since.IsZero() {
		w.since = time.Now()
	}
	waited := time.Since(w.since)
	if waited < f.quiet/2 { // most waits end sooner, and deserve no warning
		return nil
	}
	text, err := cause(ctx)
	if err != nil {
		return err
	}
	if text != w.logged {
		w.logged = text
		f.log.Warn(fmt.Sprintf("not following the database yet: it waits for the end of older transactions, and clears the caches every %v meanwhile: "+
			"end or split long transactions, also those of other databases, or use Notifications", f.quiet), "waits_for", text)
	}
	if waited < f.quiet {
		return nil
	}
	if s.candidate {
		if followed, err := s.othersHold(ctx, f.group, predecessorLock); followed || err != nil {
			return err
		}
	}
	w.since = time.Now()
	if !f.mayClear(waiting, s) {
		return ctx.Err()
	}
	return f.clearAll(ctx)
}

// mayClear reports whether the server of s accepts a new connection, as loaders may need one after a Clear.
func (f *Follower) mayClear(ctx context.Context, s *session) bool {
	attempt, cancel := context.WithTimeout(ctx, f.abandon/2) // s may be idle during the attempt, and then during the Clear
	defer cancel()
	err := f.tryConnect(attempt, s.server)
	if ctx.Err() != nil {
		return false
	}
	if skipped := f.skipsClears.Swap(err != nil); err != nil && !skipped {
		f.log.Warn("not clearing the caches while new connections to the database fail: its changes go unnoticed", "err", err)
	}
	return err == nil
}

// blockerSQL describes the transaction for which the server's process $1 waits. Every role may read these
// columns. A prepared transaction has no process.
const blockerSQL = `SELECT concat_ws(', ', 'transaction ' || wanted.transactionid, 'process ' || a.pid, 'database ' || coalesce(a.datname, p.database),
    'user ' || coalesce(a.usename, p.owner), 'application ' || nullif(a.application_name, ''), 'prepared as ' || p.gid)
FROM pg_locks wanted
LEFT JOIN pg_locks held ON held.transactionid = wanted.transactionid AND held.granted AND held.mode = 'ExclusiveLock'
LEFT JOIN pg_stat_activity a ON a.pid = held.pid
LEFT JOIN pg_prepared_xacts p ON p.transaction = wanted.transactionid
WHERE wanted.pid = $1 AND wanted.locktype = 'transactionid' AND NOT wanted.granted`

// blockerOf describes the transaction for which a process of the server waits.
func (s *session) blockerOf(ctx context.Context, pid uint32) (string, error) {
	var blocker string
	err := s.use(ctx, connectTimeout, func(ctx context.Context) error {
		return s.conn.QueryRow(ctx, blockerSQL, pgx.QueryExecModeExec, int64(pid)).Scan(&blocker)
	})
	if _, refused := errors.AsType[*pgconn.PgError](err); refused && !s.conn.IsClosed() || errors.Is(err, pgx.ErrNoRows) {
		return "a transaction that the server does not name", nil
	}
	if err != nil {
		return "", fmt.Errorf("asking what the replication slot waits for: %w", err)
	}
	return blocker, nil
}
