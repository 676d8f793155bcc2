package postgres

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// This file finds the server among the hosts of a configuration, and notices when the database has moved to another server.

// allHostsTimeout covers an attempt to connect, in which each address has connectTimeout. A host that has vanished
// may cost that twice for each of its addresses, because sslmode=prefer tries them with and without TLS. So this is enough
// to pass five hosts with two addresses each. It exceeds abandonAfter, so no session may be idle for a whole attempt.
const allHostsTimeout = 2 * time.Minute

var (
	errMoved      = errors.New("the server has become read-only, and the address leads to another one now: reconnecting")
	errHostFailed = errors.New("skipped, because the follower's first connection has gone to another host")
)

// connectAny connects to the first host of config that works. It also returns a configuration for further connections
// to that server, which skips the hosts that have failed. Otherwise a host that has vanished would delay each handover
// beyond handoverTimeout (TestSecondHostIsReached).
func connectAny(ctx context.Context, config *pgx.ConnConfig) (*pgx.Conn, *pgconn.Config, error) {
	type attemptKey struct{} // pgx also dials in the background, to cancel a query, but with another context
	var dialed []string      // each address once, in the order of the attempts
	watched := config.Copy()
	watched.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		if ctx.Value(attemptKey{}) != nil {
			dialed = append(slices.DeleteFunc(dialed, func(a string) bool { return a == address }), address)
		}
		return config.DialFunc(ctx, network, address)
	}
	ctx, cancel := context.WithTimeout(context.WithValue(ctx, attemptKey{}, true), allHostsTimeout)
	defer cancel()
	conn, err := pgx.ConnectConfig(ctx, watched)
	if err != nil {
		return nil, nil, withPasswordCure(err)
	}

	failed := dialed[:len(dialed)-1]
	same := config.Config.Copy()
	same.OnNotification = nil
	same.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		if slices.Contains(failed, address) {
			return nil, errHostFailed
		}
		return config.DialFunc(ctx, network, address)
	}
	return conn, same, nil
}

// tryConnect returns an error unless the server accepts a new connection. A server that is shutting down
// or has reached max_connections still answers on the old ones (TestNothingIsClearedWhileServerRefusesNewConnections).
func tryConnect(ctx context.Context, config *pgconn.Config) error {
	ctx, cancel := context.WithTimeout(ctx, allHostsTimeout)
	defer cancel()
	conn, err := pgconn.ConnectConfig(ctx, config.Copy())
	if err != nil {
		return withPasswordCure(err)
	}
	closeConn(ctx, conn)
	return nil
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

// A moveCheck notices that the server of a session has become read-only, while new connections reach another server. One
// goroutine uses it.
type moveCheck struct {
	tried     time.Time   // when the latest attempt to connect began
	connected atomic.Bool // an attempt has succeeded since the last check
}

// check returns errMoved if a new connection has passed the configuration's ValidateConnect, and the session fails it
// even afterwards. So the Follower stays with a single server that is read-only for a while (TestReadOnlySpellKeepsCaches).
func (m *moveCheck) check(ctx context.Context, f *Follower, s *session) error {
	validate := f.config.ValidateConnect
	if validate == nil {
		return nil
	}
	connected := m.connected.Swap(false)
	invalid := s.use(ctx, f.quiet, func(ctx context.Context) error {
		if s.conn.PgConn().ParameterStatus("default_transaction_read_only") != "on" {
			return nil
		}
		return validate(ctx, s.conn.PgConn())
	})
	_, tolerated := errors.AsType[*pgconn.NotPreferredError](invalid) // pgx would connect to this server again
	switch {
	case invalid == nil || tolerated:
	case connected:
		return errMoved
	case time.Since(m.tried) >= f.quiet:
		m.tried = time.Now()
		s.inBackground(func(ctx context.Context) { m.connected.Store(f.tryConnect(ctx, &f.config.Config) == nil) })
	}
	return nil
}
