package postgres

import (
	"context"
	"encoding/binary"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
)

// This file reports to the server how far the Follower has read the replication stream, and
// measures how far the stream lags.
//
// The server keeps its write-ahead log (WAL) for a replication slot until the client reports a
// flushed position. Reporting one is dangerous, though. If synchronous_standby_names matches the
// client's name, and its latest status has a flushed position, the server treats it as a synchronous
// standby. Commits would then wait for the Follower, and succeed without reaching a real standby.
//
// The Follower therefore reports a flushed position only right after it has checked that setting,
// and withdraws the position with a second status in the same packet. While the setting matches, it
// reports none. The slot cannot advance then, so the Follower replaces it from time to time
// (TestFollowerIsNoSynchronousStandby).

const (
	// maxRetained is how many bytes of WAL the server may have to keep for a slot that lags or cannot
	// advance, before the Follower replaces the slot. It equals the default of max_wal_size.
	maxRetained = 1 << 30

	// maxRecord is a generous estimate, in bytes, of the length of a WAL record that the server has
	// flushed only in part. The value is arbitrary: the record of a row spans a few pages.
	maxRecord = 1 << 20
)

// A progress tracks the position of a replication stream. Only the goroutine that reads the stream
// uses it.
type progress struct {
	follower *Follower
	session  *session       // the connection for queries
	stream   *pgconn.PgConn // the replication connection

	// received is the WAL position up to which the stream has been read.
	received pglogrepl.LSN

	// confirmed is the position up to which the server may discard its WAL.
	confirmed pglogrepl.LSN

	// unreached holds the samples that lie beyond received, oldest first. The age of the first one
	// is the lag.
	unreached []walSample

	// lastClearAt is when the lag last caused a Clear. It is zero while the stream keeps up.
	lastClearAt time.Time
}

// A walSample records where the server's WAL ended at some time.
type walSample struct {
	end pglogrepl.LSN
	at  time.Time
}

// report measures the lag, and sends the server a status update that requests a reply. Call it
// periodically. If the slot retains too much WAL, report returns an error, so that the Follower
// reconnects with a new slot.
func (p *progress) report(ctx context.Context, q *queue) error {
	f := p.follower
	var (
		standbyNames string
		walEnd       pglogrepl.LSN
		pageSize     pglogrepl.LSN
	)
	if err := p.session.use(ctx, f.stallTimeout, func(ctx context.Context) error {
		return p.session.conn.QueryRow(ctx, `SELECT current_setting('synchronous_standby_names'), current_setting('wal_block_size')::bigint,
    (CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END - '0/0')::bigint`,
		).Scan(&standbyNames, (*uint64)(&pageSize), (*uint64)(&walEnd))
	}); err != nil {
		return fmt.Errorf("asking for the end of the server's log: %w", err)
	}

	// If the flushed WAL ends on a page boundary, it probably ends inside a record, which the server
	// cannot send yet. That must not count as lag (TestOpenTransactionIsNoLag).
	if walEnd%pageSize == 0 {
		walEnd -= min(walEnd, maxRecord)
	}
	isLagging := p.measureLag(q, walEnd)
	isListedAsStandby := matchesStandby(standbyNames, p.stream.ParameterStatus("application_name"))
	if (isListedAsStandby || isLagging) && walEnd > p.confirmed+f.maxRetained {
		return fmt.Errorf("replacing the replication slot, because the server keeps %d MiB of its log for it", (walEnd-p.confirmed)>>20)
	}
	if isListedAsStandby {
		f.logOnce(slog.LevelWarn, "synchronous_standby_names matches the follower, so it confirms no commit, and reconnects with a Clear after each GiB of the server's log: "+
			"list the standbys by name instead of *, and give the follower another application_name", tableName{}, "")
		return p.send(p.status(0, true))
	}

	// Report the flushed position, and withdraw it at once. The keys of some confirmed changes may
	// still be queued. That is safe, because the slot is temporary and is never read a second time.
	p.confirmed = max(p.confirmed, p.received)
	return p.send(p.status(p.received, false), p.status(0, true))
}

// measureLag updates Stats.Lag, given the current end of the server's WAL, and reports whether the
// stream lags by more than stallTimeout. While it does, measureLag queues a Clear of all caches
// every stallTimeout, which limits how long stale values are served.
func (p *progress) measureLag(q *queue, walEnd pglogrepl.LSN) (isLagging bool) {
	f, now := p.follower, time.Now()

	// Add a sample if the WAL has grown, and drop those that the stream has reached.
	if len(p.unreached) == 0 || p.unreached[len(p.unreached)-1].end < walEnd {
		p.unreached = append(p.unreached, walSample{walEnd, now})
	}
	p.unreached = slices.DeleteFunc(p.unreached, func(s walSample) bool { return s.end <= p.received })
	var lag time.Duration
	if len(p.unreached) > 0 {
		lag = now.Sub(p.unreached[0].at)
	}
	f.lag.Store(int64(lag))

	isLagging = lag > f.stallTimeout
	switch {
	case isLagging && now.Sub(p.lastClearAt) > f.stallTimeout:
		if p.lastClearAt.IsZero() {
			f.log().Warn("replication is lagging, so the caches will be cleared repeatedly until it catches up: "+
				"split large transactions, including those on other tables, or use Notifications", "lag", lag)
		}
		p.lastClearAt = now
		f.allChanged(q)
	case lag == 0 && !p.lastClearAt.IsZero():
		p.lastClearAt = time.Time{}
		f.log().Info("replication has caught up")
	}
	return isLagging
}

// status returns a "standby status update" message of the replication protocol. A flushed position
// of 0 means none. The message is encoded here because pglogrepl cannot send that value.
func (p *progress) status(flushed pglogrepl.LSN, requestReply bool) *pgproto3.CopyData {
	const epoch = 946_684_800_000_000 // PostgreSQL's epoch, 2000-01-01, in Unix microseconds
	data := []byte{pglogrepl.StandbyStatusUpdateByteID}
	for _, n := range []uint64{
		uint64(p.received),                     // written position
		uint64(flushed),                        // flushed position
		0,                                      // applied position
		uint64(time.Now().UnixMicro() - epoch), // client's clock
	} {
		data = binary.BigEndian.AppendUint64(data, n)
	}
	if requestReply {
		return &pgproto3.CopyData{Data: append(data, 1)}
	}
	return &pgproto3.CopyData{Data: append(data, 0)}
}

// send sends messages on the replication connection, in a single write.
func (p *progress) send(messages ...*pgproto3.CopyData) error {
	for _, m := range messages {
		p.stream.Frontend().Send(m)
	}
	return p.stream.Frontend().Flush()
}

// standbyName matches one word of synchronous_standby_names, which may be in double quotes.
var standbyName = regexp.MustCompile(`"(?:[^"]|"")*"|[^\s,()"]+`)

// matchesStandby reports whether setting, a value of synchronous_standby_names, contains the given
// application name or the wildcard "*".
func matchesStandby(setting, application string) bool {
	return slices.ContainsFunc(standbyName.FindAllString(setting, -1), func(name string) bool {
		if name[0] == '"' {
			name = strings.ReplaceAll(name[1:len(name)-1], `""`, `"`)
		}
		return name == "*" || strings.EqualFold(name, application)
	})
}
