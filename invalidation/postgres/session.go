package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

const (
	// oldestVersion is the oldest supported release of PostgreSQL. It is the first with
	// idle_session_timeout and CREATE OR REPLACE TRIGGER.
	oldestVersion = 14

	// abandonAfter is how long the server waits for a Follower that is paused, or whose machine
	// has vanished. Only then is it the turn of the next one. A running Follower sends a query
	// every quietFor at least.
	abandonAfter = 25 * time.Second

	// probeTimeout is how long a test notification may take. Arbitrary: it needs milliseconds.
	probeTimeout = 2 * time.Second
)

// formats are the settings that decide the text of a column. Connections and triggers use the same.
const formats = "SET datestyle = 'ISO'; SET timezone = 'UTC'; SET intervalstyle = 'postgres'; SET bytea_output = 'hex'; SET extra_float_digits = 1"

// settings returns the statements that prepare a connection. They are not parameters of its
// start, because poolers refuse those.
//
// idle_session_timeout does not end a session that is blocked in a write, and TCP sends no
// keepalives while data is unacknowledged. tcp_user_timeout covers both
// (TestGroupReplacesFollowerThatStoppedReading).
func (f *Follower) settings() string {
	return fmt.Sprintf(`%s;
SET idle_session_timeout = %[2]d; SET tcp_user_timeout = %[2]d;
SET tcp_keepalives_idle = 10; SET tcp_keepalives_interval = 5; SET tcp_keepalives_count = 3;
SET wal_sender_timeout = '1min'; -- with 0, the slot of a paused Follower would stay
SET statement_timeout = 0; SET lock_timeout = 0; -- creating a slot may take long
SET jit = off -- compiling the checks would take longer than running them`, formats, f.abandon.Milliseconds())
}

// A groupLock is one of the advisory locks of a group. Its value is the seed for the hash of the group's
// name, so it is the same in all releases.
type groupLock int64

const (
	turnLock        groupLock = 0 // exclusive: held by the Follower whose turn it is
	candidateLock   groupLock = 1 // shared: by Followers that can take part in a handover, until they give up their turn
	predecessorLock groupLock = 2 // shared: by Followers that have given up their turn, and still follow
	askLock         groupLock = 3 // shared: by the Follower whose turn it is, while it asks for a better one
	aloneLock       groupLock = 4 // shared: by that Follower, if it asks because it reaches no peers
	answerLock      groupLock = 5 // shared: by waiting Followers that can do better
)

// processLock returns the shared lock by which the holder of aloneLock tells the URL of its process.
func processLock(url string) groupLock { return groupLock(hashURL(url)) }

// key returns the lock's key as an expression of SQL, in which $1 is the name of the group.
func (l groupLock) key() string { return fmt.Sprintf("hashtextextended('peercache ' || $1, %d)", l) }

// share and unshare return conditions that take and free a shared lock.
func (l groupLock) share() string   { return "pg_advisory_lock_shared(" + l.key() + ") IS NOT NULL" }
func (l groupLock) unshare() string { return "pg_advisory_unlock_shared(" + l.key() + ")" }

// A session is a connection for queries. It holds the locks of the group. Goroutines
// share it by use.
type session struct {
	conn      *pgx.Conn
	server    *pgconn.Config // for further connections to the same server
	version   int            // the server's, such as 14
	standby   bool           // the server is one, so it has no notifications
	candidate bool           // the session takes part in the handovers of a group
	busy      chan struct{}  // holds a token during use

	// listeners has a function for each channel, which the goroutine that reads from conn calls.
	// They are added before several goroutines use the session.
	listeners map[string]func(payload string)

	// inBackground runs a function on a goroutine of its own, so that an attempt to connect does not hold up the reading of
	// changes. The function's context ends with the session.
	inBackground func(func(context.Context))
}

// withSession opens a session, calls follow, and closes the session.
func (f *Follower) withSession(ctx context.Context, follow func(*session) error) error {
	s := &session{busy: make(chan struct{}, 1), listeners: make(map[string]func(string))}
	config := f.config.Copy()
	config.OnNotification = func(_ *pgconn.PgConn, n *pgconn.Notification) {
		if receive := s.listeners[n.Channel]; receive != nil {
			receive(n.Payload)
		}
	}
	var err error
	if s.conn, s.server, err = connectAny(ctx, config); err != nil {
		return err
	}
	var background sync.WaitGroup
	defer background.Wait()
	defer closeConn(ctx, s.conn)
	open, cancel := context.WithCancel(ctx)
	defer cancel()
	s.inBackground = func(run func(context.Context)) { background.Go(func() { run(open) }) }
	if err := s.prepare(ctx, f.settings()); err != nil {
		return err
	}
	f.checkEncoding(s.conn.PgConn().ParameterStatus("client_encoding"))
	return follow(s)
}

// checkEncoding warns if rows arrive in an encoding that is neither UTF-8 nor named in the configuration. The Follower
// does not set UTF-8 itself, because a service that also uses the database's default has its keys in that encoding.
func (f *Follower) checkEncoding(encoding string) {
	if encoding == "UTF8" {
		return
	}
	for name, value := range f.config.RuntimeParams {
		if strings.EqualFold(name, "client_encoding") || name == "options" && strings.Contains(value, "client_encoding") {
			return
		}
	}
	f.logOnce(slog.LevelWarn, "changes of keys that are not ASCII may be missed, because the connection does not use UTF-8: "+
		"give the follower's connection string the client_encoding of the service, such as client_encoding=UTF8",
		tableName{}, "", slog.String("encoding", encoding))
}

// prepare checks the server and the way to it. The settings come last, because a pooler
// might pass them on to other clients.
func (s *session) prepare(ctx context.Context, settings string) error {
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	var pid uint32
	if err := s.conn.QueryRow(ctx, "SELECT pg_backend_pid(), current_setting('server_version_num')::int / 10000, pg_is_in_recovery()",
		pgx.QueryExecModeExec).Scan(&pid, &s.version, &s.standby); err != nil { // a pooler may lose a prepared statement
		return fmt.Errorf("asking for the server's version: %w", err)
	}
	if s.version < oldestVersion {
		return refusef("the server is PostgreSQL %d: upgrade it to %d or later", s.version, oldestVersion)
	}
	if pid != s.conn.PgConn().PID() { // a pooler has made up the number
		if err := s.probe(ctx); err != nil {
			return err
		}
	}
	return s.conn.PgConn().Exec(ctx, settings).Close()
}

// probe returns an error if the session does not keep its connection to the server between
// transactions. It would lose notifications, and the lock of its group.
func (s *session) probe(ctx context.Context) error {
	other, err := pgconn.ConnectConfig(ctx, s.server.Copy())
	if err != nil {
		return fmt.Errorf("testing the pooler: %w", err)
	}
	defer closeConn(ctx, other)
	conn, name := s.conn.PgConn(), fmt.Sprintf("peercache_probe_%x", rand.Uint64())
	if err := errors.Join(conn.Exec(ctx, "LISTEN "+name).Close(), other.Exec(ctx, "NOTIFY "+name).Close()); err != nil {
		return fmt.Errorf("testing the pooler: %w", err)
	}
	waiting, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	err = conn.WaitForNotification(waiting)
	if pgconn.Timeout(err) {
		err = refusef("a test notification was lost, so a pooler shares the connection between transactions: connect to the server itself, or use pool_mode = session")
	}
	return errors.Join(err, conn.Exec(ctx, "UNLISTEN "+name).Close())
}

// becomeCandidate lets the session take part in the handovers of a group, unless its server is a standby.
func (s *session) becomeCandidate(ctx context.Context, group string) error {
	if s.standby {
		return nil
	}
	s.candidate = true
	return s.lockAll(ctx, group, candidateLock.share())
}

// giveUpTurn makes the session a predecessor. The turn is freed last, so that a successor finds one.
func (s *session) giveUpTurn(ctx context.Context, group string) error {
	return s.lockAll(ctx, group, predecessorLock.share(), candidateLock.unshare(), "pg_advisory_unlock("+turnLock.key()+")")
}

// lockAll takes or frees locks, one after the other.
func (s *session) lockAll(ctx context.Context, group string, calls ...string) error {
	for _, call := range calls {
		if _, err := s.lock(ctx, group, call); err != nil {
			return err
		}
	}
	return nil
}

// othersHold reports whether another session holds a shared lock of a group, or asks the same just now.
func (s *session) othersHold(ctx context.Context, group string, l groupLock) (bool, error) {
	return s.lock(ctx, group, "NOT pg_try_advisory_xact_lock("+l.key()+")")
}

// isAsked reports whether another session holds the askLock of a group. All waiting Followers poll that, so with othersHold
// they would take each other for askers. Here a session that polls makes the second call fail, or is gone by the third.
func (s *session) isAsked(ctx context.Context, group string) (bool, error) {
	return s.lock(ctx, group, fmt.Sprintf(`CASE WHEN pg_try_advisory_xact_lock(%[1]s) THEN false
    WHEN pg_try_advisory_xact_lock_shared(%[1]s) THEN NOT pg_try_advisory_xact_lock(%[1]s) ELSE false END`, askLock.key()))
}

// queueForTurn waits up to d in the server's queue for the turnLock, and reports whether the session has got it. The server
// grants a freed lock to that queue, so Followers that poll cannot take it first, whatever their release.
func (s *session) queueForTurn(ctx context.Context, group string, d time.Duration) (bool, error) {
	var b pgx.Batch // one transaction
	b.Queue("SELECT set_config('lock_timeout', $1, true)", strconv.FormatInt(d.Milliseconds(), 10))
	// A wait may time out just as the lock is granted. A transaction's lock is freed then, but a session's lock would stay.
	b.Queue("SELECT pg_advisory_xact_lock("+turnLock.key()+")", group)
	b.Queue("SELECT pg_advisory_lock("+turnLock.key()+")", group)
	err := s.use(ctx, d+connectTimeout, func(ctx context.Context) error { return s.conn.SendBatch(ctx, &b).Close() })
	if err != nil && !isLocked(err) {
		return false, fmt.Errorf("waiting for the turn of another follower of the group: %w", err)
	}
	return err == nil, nil
}

// lock evaluates a condition that uses the key of a [groupLock].
func (s *session) lock(ctx context.Context, group, condition string) (result bool, err error) {
	if err := s.use(ctx, connectTimeout, func(ctx context.Context) error {
		return s.conn.QueryRow(ctx, "SELECT "+condition, pgx.QueryExecModeExec, group).Scan(&result)
	}); err != nil {
		return false, fmt.Errorf("taking turns with the other followers of the group: %w", err)
	}
	return result, nil
}

// use calls queries when no other goroutine uses the connection. The timeout begins then.
func (s *session) use(ctx context.Context, timeout time.Duration, queries func(context.Context) error) error {
	s.busy <- struct{}{}
	defer func() { <-s.busy }()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return queries(ctx)
}

// keepWhile calls wait, and pings the server meanwhile, so that it does not abandon the session.
// After each answer it calls answered, whose error ends the wait. The context of answered ends with the wait.
func (s *session) keepWhile(ctx context.Context, every time.Duration, wait, answered func(context.Context) error) error {
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	ended := make(chan error, 1)
	go func() {
		ended <- wait(waiting)
		cancel()
	}()
	for {
		select {
		case err := <-ended:
			return err
		case <-time.After(every):
		}
		err := s.use(ctx, connectTimeout, s.conn.Ping)
		if err == nil {
			err = answered(waiting)
		}
		if err != nil {
			cancel()
			return cmp.Or(err, <-ended) // after wait has returned
		}
	}
}

// A closer is a connection of pgx or pgconn.
type closer interface{ Close(context.Context) error }

// closeConn closes a connection. It gives the server a second to close it
// properly.
func closeConn(ctx context.Context, conn closer) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	_ = conn.Close(ctx) // the connection is not used again, so the error does not matter
}
