package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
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

	// turnEvery is how often a waiting Follower of a group asks whether it is its
	// turn. Arbitrary: a query a second is no burden.
	turnEvery = time.Second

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
)

// key returns the lock's key as an expression of SQL, in which $1 is the name of the group.
func (l groupLock) key() string { return fmt.Sprintf("hashtextextended('peercache ' || $1, %d)", l) }

// A session is a connection for queries. It holds the locks of the group. Goroutines
// share it by use.
type session struct {
	conn      *pgx.Conn
	version   int           // the server's, such as 14
	standby   bool          // the server is one, so it has no notifications
	candidate bool          // the session takes part in the handovers of a group
	busy      chan struct{} // holds a token during use

	// listeners has a function for each channel, which the goroutine that reads from conn calls.
	// They are added before several goroutines use the session.
	listeners map[string]func(payload string)
}

// connect opens a session. It returns when it is the turn of this Follower, until the
// connection ends or the session gives up its turn.
func (f *Follower) connect(ctx context.Context) (*session, error) {
	s := &session{busy: make(chan struct{}, 1), listeners: make(map[string]func(string))}
	config := f.config.Copy()
	config.OnNotification = func(_ *pgconn.PgConn, n *pgconn.Notification) {
		if receive := s.listeners[n.Channel]; receive != nil {
			receive(n.Payload)
		}
	}
	connecting, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	var err error
	if s.conn, err = pgx.ConnectConfig(connecting, config); err != nil {
		return nil, withPasswordCure(err)
	}
	err = s.prepare(ctx, f.config, f.settings())
	if err == nil && f.group != "" {
		err = s.awaitTurn(ctx, f.group, f.turns)
	}
	if err != nil {
		closeConn(ctx, s.conn)
		return nil, err
	}
	return s, nil
}

// withPasswordCure adds the cure to an error that says that the server has refused the password. PAM, by which
// some clouds check their tokens, and PgBouncer use error codes that have other causes too.
func withPasswordCure(err error) error {
	const invalidPassword = "28P01"
	if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != invalidPassword && !strings.Contains(e.Message, "authentication failed") {
		return err
	}
	return fmt.Errorf("%w: if the password expires, as an IAM token does, set it for each connection in the config's AfterNetConnect: "+
		"see the example ExpiringPassword of package postgres", err)
}

// prepare checks the server and the way to it. The settings come last, because a pooler
// might pass them on to other clients.
func (s *session) prepare(ctx context.Context, config *pgx.ConnConfig, settings string) error {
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
		if err := s.probe(ctx, config); err != nil {
			return err
		}
	}
	return s.conn.PgConn().Exec(ctx, settings).Close()
}

// probe returns an error if the session does not keep its connection to the server between
// transactions. It would lose notifications, and the lock of its group.
func (s *session) probe(ctx context.Context, config *pgx.ConnConfig) error {
	other, err := pgconn.ConnectConfig(ctx, &config.Config)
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

// awaitTurn waits until the session holds the turnLock of a group.
func (s *session) awaitTurn(ctx context.Context, group string, every time.Duration) error {
	if s.candidate = !s.standby; s.candidate {
		if _, err := s.lock(ctx, group, "pg_advisory_lock_shared("+candidateLock.key()+") IS NOT NULL"); err != nil {
			return err
		}
	}
	for {
		if free, err := s.lock(ctx, group, "pg_try_advisory_lock("+turnLock.key()+")"); free || err != nil {
			return err
		}
		select {
		case <-time.After(every):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// giveUpTurn makes the session a predecessor. The turn is freed last, so that a successor finds one.
func (s *session) giveUpTurn(ctx context.Context, group string) error {
	for _, call := range []string{
		"pg_advisory_lock_shared(" + predecessorLock.key() + ") IS NOT NULL",
		"pg_advisory_unlock_shared(" + candidateLock.key() + ")",
		"pg_advisory_unlock(" + turnLock.key() + ")",
	} {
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
// After each answer it calls answered, whose error ends the wait.
func (s *session) keepWhile(ctx context.Context, every time.Duration, wait, answered func(context.Context) error) error {
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- wait(waiting) }()
	for {
		select {
		case err := <-ended:
			return err
		case <-time.After(every):
		}
		err := s.use(ctx, connectTimeout, s.conn.Ping)
		if err == nil {
			err = answered(ctx)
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
