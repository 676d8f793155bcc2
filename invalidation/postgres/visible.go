package postgres

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// Logical replication reports a change as soon as it is in the server's log. New
// queries see it only later: usually microseconds, but seconds or more if the
// commit waits for a synchronous standby. A Remove in between would let a loader
// cache the old row again. So the Follower asks the server which transactions are
// visible, before it removes their keys (TestChangeIsRemovedOnceVisible).

// maxPoll is the longest time between two questions whether a transaction is visible.
// Arbitrary: one query per 100 ms is no burden.
const maxPoll = 100 * time.Millisecond

// A snapshot says which transactions a query sees. The numbers of transactions have
// 32 bits, as in the stream, and wrap around.
type snapshot struct {
	next    uint32   // this transaction and later ones are not visible
	running []uint32 // earlier ones that are not visible either
}

// parseSnapshot parses the text of a pg_snapshot: xmin:xmax:xip,xip.
func parseSnapshot(text string) (snapshot, error) {
	parts := strings.Split(text, ":")
	if len(parts) != 3 {
		return snapshot{}, fmt.Errorf("invalid snapshot %q", text)
	}
	var s snapshot
	numbers := []string{parts[1]}
	if parts[2] != "" {
		numbers = append(numbers, strings.Split(parts[2], ",")...)
	}
	for i, number := range numbers {
		n, err := strconv.ParseUint(number, 10, 64)
		if err != nil {
			return snapshot{}, fmt.Errorf("invalid snapshot %q: %w", text, err)
		}
		if i == 0 {
			s.next = uint32(n)
		} else {
			s.running = append(s.running, uint32(n))
		}
	}
	return s, nil
}

// sees reports whether a transaction that has committed is visible.
func (s snapshot) sees(xid uint32) bool {
	return int32(xid-s.next) < 0 && !slices.Contains(s.running, xid)
}

// missing returns the transactions that are visible in another snapshot and not in
// this one.
func (s snapshot) missing(in snapshot) (xids []uint32) {
	for _, xid := range s.running {
		if in.sees(xid) {
			xids = append(xids, xid)
		}
	}
	for xid := s.next; in.next != xid && int32(in.next-xid) > 0; xid++ {
		if in.sees(xid) {
			xids = append(xids, xid)
		}
	}
	return xids
}

// A visibility asks a server which transactions are visible.
type visibility struct {
	session *session
	log     *slog.Logger
}

// now returns what a query sees now.
func (v visibility) now(ctx context.Context) (snapshot, error) {
	return v.query(ctx, "SELECT pg_current_snapshot()")
}

// query returns the only result of statements.
func (v visibility) query(ctx context.Context, sql string) (snapshot, error) {
	var results []*pgconn.Result
	if err := v.session.use(ctx, connectTimeout, func(ctx context.Context) (err error) {
		results, err = v.session.conn.PgConn().Exec(ctx, sql).ReadAll()
		return err
	}); err != nil {
		return snapshot{}, err
	}
	for _, r := range results {
		if len(r.Rows) == 1 {
			return parseSnapshot(string(r.Rows[0][0]))
		}
	}
	return snapshot{}, errors.New("the server has not sent a snapshot")
}

// awaitSnapshot waits until new queries see all that an exported snapshot does. That
// of a new slot has the transactions that are not in its stream.
func (v visibility) awaitSnapshot(ctx context.Context, name string) error {
	exported, err := v.query(ctx, "BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT "+literal(name)+"; SELECT pg_current_snapshot(); COMMIT")
	if err != nil {
		return fmt.Errorf("reading the snapshot of a replication slot: %w", err)
	}
	now, err := v.now(ctx)
	if err != nil {
		return err
	}
	return v.await(ctx, now.missing(exported))
}

// awaitRunning waits for the end of all transactions that are writing now, or whose commits are not visible yet.
func (v visibility) awaitRunning(ctx context.Context) error {
	if v.session.standby { // it decodes only the commits that it has applied
		return nil
	}
	// A snapshot lists only the transactions that are older than the latest one that has ended. So one ends here. It
	// writes nothing, and so waits for no standby.
	now, err := v.query(ctx, "BEGIN; SELECT WHERE pg_current_xact_id() IS NULL; COMMIT; SELECT pg_current_snapshot()")
	if err != nil {
		return fmt.Errorf("asking for the running transactions: %w", err)
	}
	return v.poll(ctx, now.running)
}

// await waits until new queries see the changes of some transactions, which have
// committed.
func (v visibility) await(ctx context.Context, xids []uint32) error {
	slow := time.AfterFunc(connectTimeout, func() {
		v.log.Warn("changed rows stay in the cache, because their commits are not visible yet: does a synchronous standby not answer?")
	})
	defer slow.Stop()
	return v.poll(ctx, xids)
}

// poll waits until some transactions have ended for new queries.
func (v visibility) poll(ctx context.Context, xids []uint32) error {
	for delay := time.Millisecond; len(xids) > 0; delay = min(2*delay, maxPoll) {
		s, err := v.now(ctx)
		if err != nil {
			return err
		}
		xids = slices.DeleteFunc(xids, s.sees)
		if len(xids) == 0 {
			return nil
		}
		if err := sleep(ctx, delay); err != nil {
			return err
		}
	}
	return nil
}
