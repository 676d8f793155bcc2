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

// This file waits until committed transactions become visible to queries.
//
// Logical replication reports a change as soon as it is in the server's write-ahead log, but new
// queries see it only later. The gap is usually microseconds, but can be seconds or more if the
// commit waits for a synchronous standby. If the Follower removed a key during that gap, a loader
// could cache the old row again. Before it removes keys, the Follower therefore polls the server's
// current snapshot until their transactions are visible in it (TestChangeIsRemovedOnceVisible).

// maxPollInterval is the longest delay between two polls. The value is arbitrary: one query every
// 100 ms is no burden.
const maxPollInterval = 100 * time.Millisecond

// A snapshot says which transactions a query sees. Its transaction IDs (xids) are truncated to 32
// bits, like those in the replication stream, so they wrap around.
type snapshot struct {
	// next is PostgreSQL's xmax. Neither this transaction nor any later one is visible.
	next uint32

	// running lists the transactions before next that are not visible either.
	running []uint32
}

// parseSnapshot parses the text form of a pg_snapshot, "xmin:xmax:xip,xip,...", in which the xips
// are the transactions in progress. It ignores xmin.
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

// sees reports whether the committed transaction xid is visible in s.
func (s snapshot) sees(xid uint32) bool {
	// The signed difference orders two IDs correctly across a wraparound.
	return int32(xid-s.next) < 0 && !slices.Contains(s.running, xid)
}

// missing returns the transactions that are visible in other but not in s.
func (s snapshot) missing(other snapshot) (xids []uint32) {
	for _, xid := range s.running {
		if other.sees(xid) {
			xids = append(xids, xid)
		}
	}
	for xid := s.next; other.next != xid && int32(other.next-xid) > 0; xid++ {
		if other.sees(xid) {
			xids = append(xids, xid)
		}
	}
	return xids
}

// A visibility finds out which transactions are visible, by querying the server through session.
type visibility struct {
	session *session
	log     func() *slog.Logger
}

// currentSnapshot returns the snapshot that a new query would use.
func (v visibility) currentSnapshot(ctx context.Context) (snapshot, error) {
	return v.query(ctx, "SELECT pg_current_snapshot()")
}

// query executes one or more statements, of which exactly one must return a row, and parses that
// row as a snapshot.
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

// awaitSnapshot waits until new queries see everything that the named exported snapshot sees. It is
// used for the snapshot of a new replication slot, which sees the transactions that committed too
// early to appear in the slot's stream.
func (v visibility) awaitSnapshot(ctx context.Context, name string) error {
	exported, err := v.query(ctx, "BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT "+
		literal(name)+"; SELECT pg_current_snapshot(); COMMIT")
	if err != nil {
		return fmt.Errorf("reading the snapshot of a replication slot: %w", err)
	}
	now, err := v.currentSnapshot(ctx)
	if err != nil {
		return err
	}
	return v.await(ctx, now.missing(exported))
}

// awaitRunning waits for all transactions that are writing now, or whose commits are not visible
// yet. It takes the place of awaitSnapshot for a slot that has no exported snapshot.
func (v visibility) awaitRunning(ctx context.Context) error {
	if v.session.standby {
		// A standby decodes only the commits that it has already applied.
		return nil
	}
	// A snapshot lists a running transaction only if a newer one has already ended. To get a complete
	// list, first take a new transaction ID and commit. That transaction writes nothing, so its commit
	// does not wait for a synchronous standby.
	now, err := v.query(ctx, "BEGIN; SELECT WHERE pg_current_xact_id() IS NULL; COMMIT; SELECT pg_current_snapshot()")
	if err != nil {
		return fmt.Errorf("asking for the running transactions: %w", err)
	}
	return v.poll(ctx, now.running)
}

// await waits until new queries see the changes of the committed transactions xids. It logs a
// warning if that takes longer than connectTimeout, but keeps waiting. It overwrites xids.
func (v visibility) await(ctx context.Context, xids []uint32) error {
	slow := time.AfterFunc(connectTimeout, func() {
		v.log().Warn("changed rows are still cached, because their commits are not visible yet: " +
			"check whether a synchronous standby has stopped responding")
	})
	defer slow.Stop()
	return v.poll(ctx, xids)
}

// poll reads the current snapshot, with exponential backoff, until it shows that all of xids have
// ended. It overwrites xids.
func (v visibility) poll(ctx context.Context, xids []uint32) error {
	for delay := time.Millisecond; len(xids) > 0; delay = min(2*delay, maxPollInterval) {
		s, err := v.currentSnapshot(ctx)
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
