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

// This file chooses a server among the hosts of a configuration, and notices when the database has
// moved to another server.
//
// A Follower's first connection is its session, which it uses for queries and locks. It may need
// further connections to the same server, such as one for the replication stream. These skip the
// addresses that the session could not use, so that only the session pays for their timeouts.

// allHostsTimeout limits a whole attempt to connect, in which each address gets connectTimeout. An
// unreachable address may cost twice that, because sslmode=prefer tries it with and without TLS.
// Two minutes are enough to get past five unreachable hosts with two addresses each.
//
// That is longer than abandonAfter, after which the server closes an idle session. An open session
// must therefore not sit idle for a whole attempt.
const allHostsTimeout = 2 * time.Minute

var (
	errMoved      = errors.New("the server has become read-only, and the address now leads to a different server: reconnecting")
	errHostFailed = errors.New("skipped, because the follower's first connection has gone to another host")
)

// connectAny connects to the first host in config that works. It also returns a configuration for
// further connections to that server, which skips the addresses that failed. Otherwise an
// unreachable host would delay every handover beyond handoverTimeout (TestSecondHostIsReached).
func connectAny(ctx context.Context, config *pgx.ConnConfig) (*pgx.Conn, *pgconn.Config, error) {
	// Record the addresses that this attempt dials. pgx also dials in the background to cancel a
	// query, but with another context, so attemptKey tells the two kinds of dial apart.
	type attemptKey struct{}
	var dialed []string // holds each address once, with the most recently dialed one last
	recording := config.Copy()
	recording.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		if ctx.Value(attemptKey{}) != nil {
			dialed = append(slices.DeleteFunc(dialed, func(a string) bool { return a == address }), address)
		}
		return config.DialFunc(ctx, network, address)
	}
	ctx, cancel := context.WithTimeout(context.WithValue(ctx, attemptKey{}, true), allHostsTimeout)
	defer cancel()
	conn, err := pgx.ConnectConfig(ctx, recording)
	if err != nil {
		return nil, nil, withPasswordFix(err)
	}

	// The last address is the one that worked.
	failed := dialed[:len(dialed)-1]
	sameServer := config.Config.Copy()
	sameServer.OnNotification = nil
	sameServer.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		if slices.Contains(failed, address) {
			return nil, errHostFailed
		}
		return config.DialFunc(ctx, network, address)
	}
	return conn, sameServer, nil
}

// tryConnect opens and closes a connection, and returns an error if the server does not accept it.
// A query on an existing connection would not show that: a server that is shutting down, or has
// reached max_connections, still answers it (TestNothingIsClearedWhileServerRefusesNewConnections).
func tryConnect(ctx context.Context, config *pgconn.Config) error {
	ctx, cancel := context.WithTimeout(ctx, allHostsTimeout)
	defer cancel()
	conn, err := pgconn.ConnectConfig(ctx, config.Copy())
	if err != nil {
		return withPasswordFix(err)
	}
	closeConn(ctx, conn)
	return nil
}

// withPasswordFix adds advice about expiring passwords to err if the server rejected the password,
// and otherwise returns err unchanged.
//
// It looks at the message as well as the error code, because PgBouncer and PAM report a wrong
// password with codes that have other causes too. Some cloud providers check their tokens with PAM.
func withPasswordFix(err error) error {
	const invalidPassword = "28P01"
	if e, ok := errors.AsType[*pgconn.PgError](err); !ok ||
		e.Code != invalidPassword && !strings.Contains(e.Message, "authentication failed") {
		return err
	}
	return fmt.Errorf("%w: if the password expires, as an IAM token does, set it for each connection in the config's AfterNetConnect: "+
		"see the example ExpiringPassword of package postgres", err)
}

// A moveCheck detects that the database has moved: the session's server has become read-only, and
// new connections reach another server. The old connection keeps working in that case, so no error
// would make the Follower reconnect.
//
// Only one goroutine may call check at a time.
type moveCheck struct {
	// lastAttemptAt is when the latest background attempt to connect began.
	lastAttemptAt time.Time

	// attemptSucceeded is set by an attempt that succeeds, and is reset by the next check.
	attemptSucceeded atomic.Bool
}

// check returns errMoved if the database has moved. Call it periodically. It does nothing unless
// the configuration has a ValidateConnect function, as it does with target_session_attrs.
//
// A move is reported only if a new connection passed ValidateConnect, and the session still fails
// it afterwards. The Follower therefore stays with a single server that is temporarily read-only
// (TestReadOnlySpellKeepsCaches).
func (m *moveCheck) check(ctx context.Context, f *Follower, s *session) error {
	validate := f.config.ValidateConnect
	if validate == nil {
		return nil
	}
	// Read the attempt's result first, so that the session is validated after the new connection.
	newConnPassed := m.attemptSucceeded.Swap(false)
	sessionErr := s.use(ctx, f.stallTimeout, func(ctx context.Context) error {
		if s.conn.PgConn().ParameterStatus("default_transaction_read_only") != "on" {
			return nil
		}
		return validate(ctx, s.conn.PgConn())
	})
	_, notPreferred := errors.AsType[*pgconn.NotPreferredError](sessionErr)
	switch {
	case sessionErr == nil || notPreferred:
		// The server is acceptable. Even if it is not preferred, pgx would connect to it again.
	case newConnPassed:
		return errMoved
	case time.Since(m.lastAttemptAt) >= f.stallTimeout:
		// Find out whether a new connection passes. A later check sees the result.
		m.lastAttemptAt = time.Now()
		s.inBackground(func(ctx context.Context) {
			m.attemptSucceeded.Store(f.tryConnect(ctx, &f.config.Config) == nil)
		})
	}
	return nil
}
